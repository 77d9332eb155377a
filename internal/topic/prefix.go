package topic

// Prefixed returns a name or a filter below a prefix, which is empty or a name. A retained copy follows its topic. The
// result can be too long.
func Prefixed(prefix, name string) string {
	if prefix == "" {
		return name
	}
	if original, isCopy := Original(name); isCopy {
		return Retained(prefix + "/" + original)
	}
	return prefix + "/" + name
}
