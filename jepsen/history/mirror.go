package history

// Mirror describes a mirror that has copied a stream from its beginning.
type Mirror struct {
	Filters []string
	Prefix  string // "", or with a slash at the end
	Keeps   bool   // it applies no deletions
	// Gaps has the gaps that the mirror has stopped at or reported.
	Gaps []Expired
	// Done is a seq of the source that the mirror has passed.
	Done uint64
}
