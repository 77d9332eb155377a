package history

// MirrorName is the topic of the target that has the mirror's checkpoints.
const MirrorName = "mirror"

// Mirror describes a mirror that has copied a stream from its beginning.
// check.Mirror compares the streams of its source and target with it. Each message up to Done that matches Filters
// needs a copy below Prefix, unless it was deleted, was replaced, or has expired in one of the Gaps.
type Mirror struct {
	Filters []string
	Prefix  string // "", or with a slash at the end
	// Gaps has the gaps that the mirror has stopped at or reported.
	Gaps []Expired
	// Done is a seq of the source that the mirror has passed.
	Done uint64
}
