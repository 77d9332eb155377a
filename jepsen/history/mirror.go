package history

// MirrorName is the topic of the target that has the mirror's checkpoints.
const MirrorName = "mirror"

// Mirror describes a mirror that has copied a stream from its beginning.
type Mirror struct {
	Filters []string
	Prefix  string // "", or with a slash at the end
	// Gaps has the gaps that the mirror has stopped at or reported.
	Gaps []Expired
	// Done is a seq of the source that the mirror has passed.
	Done uint64
}
