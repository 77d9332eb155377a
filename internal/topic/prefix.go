package topic

// Prefixed returns a name or a filter below a prefix, which is empty or a name. The copy of a retained MQTT message
// follows its topic: with the prefix eu, a/b becomes eu/a/b, and _retained/a/b becomes _retained/eu/a/b. The result can
// be too long to be valid.
//
// A mirror uses it to name its copies in the target. MQTT looks for the retained message of eu/a/b only in
// _retained/eu/a/b, so the prefix can't go first there.
func Prefixed(prefix, name string) string {
	if prefix == "" {
		return name
	}
	if original, isCopy := Original(name); isCopy {
		return Retained(prefix + "/" + original)
	}
	return prefix + "/" + name
}
