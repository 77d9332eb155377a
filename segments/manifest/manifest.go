// Package manifest defines the replicated list of data files. The list says which range of the stream each file covers.
// The package also decides which edits of the list are allowed.
package manifest

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"sort"

	"chorale/internal/jump"
	"chorale/internal/topic"
	"chorale/segments/format"
)

// Hash is the SHA-256 of a file.
type Hash [32]byte

// String returns the hash in hexadecimal.
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// MarshalText returns the hash in hexadecimal.
func (h Hash) MarshalText() ([]byte, error) { return []byte(h.String()), nil }

// UnmarshalText is the inverse of MarshalText.
func (h *Hash) UnmarshalText(text []byte) error {
	if n, err := hex.Decode(h[:], text[:min(len(text), 2*len(h))]); err != nil || n != len(h) || len(text) != 2*len(h) {
		return fmt.Errorf("%q is not the hash of a file", text)
	}
	return nil
}

// FileMeta describes a data file.
type FileMeta struct {
	First uint64 `json:"first,omitzero"` // seqs of the range, inclusive
	Last  uint64 `json:"last,omitzero"`
	// FirstTime and LastTime are the times of the range's first and last message, in ns. Times ascend within a file.
	// But if a clock was set back, FirstTime can be earlier than the LastTime of the previous range.
	FirstTime int64  `json:"first_time,omitzero"`
	LastTime  int64  `json:"last_time,omitzero"`
	Messages  uint64 `json:"messages,omitzero"` // in the file
	Bytes     int64  `json:"bytes,omitzero"`    // of the file
	Hash      Hash   `json:"hash,omitzero"`
	Sum       uint32 `json:"sum,omitzero"` // checksum of the footer, to recognize a file without hashing it
	// Content is the same for files that differ only in their compression; see format.Summary.
	Content uint32 `json:"content,omitzero"`

	// Tier counts how many times the messages were merged: 0 for a file that was written from a memtable.
	Tier uint8 `json:"tier,omitzero"`
	// QuietBytes is by how much a merge can make the file's messages larger; see format.Summary.
	QuietBytes uint64 `json:"quiet_bytes,omitzero"`
	// Topics is the number of topics.
	Topics uint32 `json:"topics,omitzero"`
	// FirstTopic and LastTopic are the file's first and last topic in tree order. No other file of the range has a topic
	// between them.
	FirstTopic string `json:"first_topic,omitzero"`
	LastTopic  string `json:"last_topic,omitzero"`
}

// Name returns the name of the file, which sorts by range.
func (m FileMeta) Name() string { return format.FileName(m.First, m.Last, m.Hash.String()) }

// SameContent reports whether two files are the same, apart from their compression.
func (m FileMeta) SameContent(other FileMeta) bool {
	m.Hash, m.Bytes, m.Sum = other.Hash, other.Bytes, other.Sum
	return m == other
}

// PlaceholderTopic and JumpTopic are the names in placeholders. They aren't valid for a topic.
const PlaceholderTopic, JumpTopic = "*deleted*", "*jump*"

// Placeholder reports whether the file only stands for a range without messages: all of them have been deleted, or the
// range is a jump. Such a file has one record with an empty body, which readers never see.
func (m FileMeta) Placeholder() bool { return m.FirstTopic == PlaceholderTopic || m.Jump() }

// Jump reports whether the file is the placeholder of skipped seqs. Its range can have any length, and is never merged.
func (m FileMeta) Jump() bool { return m.FirstTopic == JumpTopic }

// Describe returns the description of a file that was just written.
func Describe(s format.Summary, tier uint8) FileMeta {
	h := s.File.Header
	return FileMeta{
		First: h.First, Last: h.Last, FirstTime: h.FirstTime, LastTime: h.LastTime, Messages: s.Messages, Bytes: s.File.Size,
		Hash: s.Hash, Sum: s.File.Footer.Sum, Content: s.Content, Tier: tier, Topics: s.File.Footer.Topics,
		QuietBytes: s.QuietBytes, FirstTopic: s.FirstTopic, LastTopic: s.LastTopic,
	}
}

// Header returns the header that the file must have.
func (m FileMeta) Header() format.Header {
	return format.Header{First: m.First, Last: m.Last, FirstTime: m.FirstTime, LastTime: m.LastTime}
}

// check returns an error if the fields are out of range or contradict each other.
func (m FileMeta) check() error {
	n := m.Last - m.First + 1
	badRange := m.First == 0 || m.Last < m.First || m.LastTime < m.FirstTime
	tooLong := n > format.MaxMessages && !m.Jump()
	tooSmall := m.Bytes < format.HeaderBytes+format.FooterBytes
	badMessages := m.Messages > n || (m.Messages < n && m.Tier == 0) // only a merge leaves messages out
	badTopics := m.Topics == 0 || uint64(m.Topics) > m.Messages
	badNames := m.FirstTopic == "" || topic.Compare(m.FirstTopic, m.LastTopic) > 0 ||
		max(len(m.FirstTopic), len(m.LastTopic)) > topic.MaxBytes

	if badRange || tooLong || tooSmall || badMessages || badTopics || badNames {
		return fmt.Errorf("impossible file: %+v", m)
	}
	return nil
}

// Edit is a change to the manifest. It can append files, remove the oldest ranges, and replace neighbouring ranges by
// files that cover exactly the same seqs.
type Edit struct {
	Job    uint64     `json:"job,omitzero"` // index of the compaction job that the edit completes, or 0
	Remove []Hash     `json:"remove,omitempty"`
	Add    []FileMeta `json:"add,omitempty"`
	// Trims allows the edit to remove expired messages from ranges. Such an edit may also drop some of a range's files.
	Trims bool `json:"trims,omitzero"`
}

// Job is a compaction job: every node merges the same files into new ones.
type Job struct {
	// Inputs are the files to replace: all files of one or more neighbouring ranges, in the order of the manifest.
	Inputs []Hash `json:"inputs,omitempty"`
	// Cuts divide the topics among the new files: each is the topic with which a store begins. They are in tree order,
	// and there are fewer than MaxStores. The first store needs no cut, and a store without messages is left out.
	Cuts []string `json:"cuts,omitempty"`
	// Only, if not empty, lists the stores that the rewrite of a run must change. The others stay as they are, even if
	// they have deleted messages.
	Only []Hash `json:"only,omitempty"`
	// Erases is true if the job is part of an erasure. Its new files then count in that erasure's statistics.
	Erases bool `json:"erases,omitzero"`
	// GatherBytes limits the records of the segments whose medium topics are put side by side. A merge of no more than
	// that writes no projection. 0 means segments.MaxGatherBytes.
	GatherBytes int64 `json:"gather_bytes,omitzero"`
	// Overtakes is the log index of an active job beside which this one may run, or 0.
	Overtakes uint64 `json:"overtakes,omitzero"`
}

// Seqs is an interval of seqs, including both ends. The zero value has no message.
type Seqs struct{ First, Last uint64 }

// Overlaps reports whether two intervals have a seq in common.
func (s Seqs) Overlaps(other Seqs) bool { return s.First <= other.Last && other.First <= s.Last }

// Seqs returns the seqs of the file's range.
func (f FileMeta) Seqs() Seqs { return Seqs{f.First, f.Last} }

// SeqsOf returns the seqs that a job covers, or the zero value if its inputs have left the manifest.
func (m Manifest) SeqsOf(j Job) (s Seqs) {
	if len(j.Inputs) == 0 {
		return Seqs{}
	}

	for _, f := range m.Files {
		if f.Hash == j.Inputs[0] {
			s.First = f.First
		}
		if f.Hash == j.Inputs[len(j.Inputs)-1] {
			s.Last = f.Last
		}
	}
	if s.First == 0 || s.Last == 0 {
		return Seqs{}
	}
	return s
}

// Stores returns the largest number of files that the job makes.
func (j Job) Stores() int { return len(j.Cuts) + 1 }

// validCuts reports whether the cuts are valid topics in ascending tree order, and not too many.
func (j Job) validCuts() bool {
	for i, cut := range j.Cuts {
		if topic.Validate(cut) != nil || (i > 0 && topic.Compare(j.Cuts[i-1], cut) >= 0) {
			return false
		}
	}
	return j.Stores() <= MaxStores
}

// MaxStores is the largest number of files that a job can make.
const MaxStores = 1 << 16

// Fits reports whether the job's inputs are exactly the files of one or more neighbouring ranges in the manifest,
// and its cuts are valid.
func (m Manifest) Fits(j Job) bool {
	if len(j.Inputs) == 0 || !j.validCuts() {
		return false
	}

	start := slices.IndexFunc(m.Files, func(f FileMeta) bool { return f.Hash == j.Inputs[0] })
	end := start + len(j.Inputs)
	if start < 0 || end > len(m.Files) {
		return false
	}
	if !slices.EqualFunc(m.Files[start:end], j.Inputs, func(f FileMeta, h Hash) bool { return f.Hash == h }) {
		return false
	}

	border := func(i int) bool { return i == 0 || i == len(m.Files) || m.Files[i-1].First != m.Files[i].First }
	return border(start) && border(end)
}

// Manifest is an immutable list of the live files, sorted by range, and then by their topics in tree order.
type Manifest struct {
	Files  []FileMeta `json:"files,omitempty"`
	Bucket Bucket     `json:"store,omitzero"`
	// ExpiredTime is the time of the newest message before Oldest, in Unix nanoseconds; 0 if there is none.
	ExpiredTime int64 `json:"expired_time,omitzero"`
	// Jumps lists the jumps of the stream, including those whose placeholders have expired.
	Jumps jump.List `json:"jumps,omitempty"`
}

// Range is a part of the stream with its files: either one flushed memtable, or the output of one compaction job.
type Range struct {
	First, Last uint64
	Files       []FileMeta // part of Manifest.Files
}

// Messages returns the number of messages in the range's files.
func (r Range) Messages() (n uint64) {
	for _, f := range r.Files {
		n += f.Messages
	}
	return n
}

// Full reports whether the files have all messages of the range.
func (r Range) Full() bool { return r.Messages() == r.Last-r.First+1 && !r.Files[0].Placeholder() }

// Ranges lists the ranges, oldest first. They have no gaps.
func (m Manifest) Ranges() []Range {
	var out []Range
	for i := 0; i < len(m.Files); {
		n := m.RangeLen(i)
		out = append(out, Range{m.Files[i].First, m.Files[i].Last, m.Files[i : i+n : i+n]})
		i += n
	}
	return out
}

// RangeLen returns the number of files in the range that begins at index i.
func (m Manifest) RangeLen(i int) int {
	n := 1
	for i+n < len(m.Files) && m.Files[i+n].First == m.Files[i].First {
		n++
	}
	return n
}

// End returns the last seq that the files cover, or 0 if the manifest is empty.
func (m Manifest) End() uint64 {
	if len(m.Files) == 0 {
		return 0
	}
	return m.Files[len(m.Files)-1].Last
}

// Oldest returns the first seq that the files cover, or 1 if the manifest is empty.
func (m Manifest) Oldest() uint64 {
	if len(m.Files) == 0 {
		return 1
	}
	return m.Files[0].First
}

// Find looks up the range that contains seq. It returns the index of that range's first file, or len(m.Files).
func (m Manifest) Find(seq uint64) int {
	i := sort.Search(len(m.Files), func(i int) bool { return m.Files[i].Last >= seq })
	if i < len(m.Files) && m.Files[i].First > seq {
		return len(m.Files)
	}
	return i
}

// Index returns the index of a file, or -1.
func (m Manifest) Index(f FileMeta) int {
	i, ok := slices.BinarySearchFunc(m.Files, f, compareFiles)
	if !ok || m.Files[i] != f {
		return -1
	}
	return i
}

// HasContent reports whether the manifest has a file with the content of f, however it is compressed.
func (m Manifest) HasContent(f FileMeta) bool {
	i, ok := slices.BinarySearchFunc(m.Files, f, compareFiles)
	return ok && m.Files[i].SameContent(f)
}

// Sort puts files in the order of the manifest.
func Sort(files []FileMeta) { slices.SortFunc(files, compareFiles) }

func compareFiles(a, b FileMeta) int {
	if a.First != b.First {
		return cmp.Compare(a.First, b.First)
	}
	return topic.Compare(a.FirstTopic, b.FirstTopic)
}

// Replace returns the edit that completes a compaction job by replacing its input files with its output files.
func (m Manifest) Replace(job uint64, remove []Hash, add []FileMeta) Edit {
	var before, after uint64
	for _, i := range m.locate(remove) {
		before += m.Files[i].Messages
	}
	for _, f := range add {
		after += f.Messages
	}
	return Edit{Job: job, Remove: remove, Add: add, Trims: after < before}
}

// Apply returns the manifest that results from an edit, or an error if the edit is not allowed. The manifest must pass
// Check. Apply then only has to check the ranges that the edit changes, and their neighbours.
func (m Manifest) Apply(e Edit) (Manifest, error) {
	removed := m.locate(e.Remove)
	if lacks := len(e.Remove) - len(removed); lacks > 0 {
		return m, fmt.Errorf("the edit removes %d files, of which the manifest doesn't have %d", len(e.Remove), lacks)
	}

	next := Manifest{Files: make([]FileMeta, 0, len(m.Files)-len(removed)+len(e.Add))}
	from := 0
	for _, i := range removed {
		next.Files = append(next.Files, m.Files[from:i]...)
		from = i + 1
	}
	next.Files = insert(append(next.Files, m.Files[from:]...), e.Add)

	spans := m.spans(removed, e.Add)
	for _, s := range spans {
		if err := next.within(s).Check(); err != nil {
			return m, err
		}
	}
	if err := m.keepsBorders(next); err != nil {
		return m, err
	}
	for _, s := range spans {
		if err := m.within(s).keepsMessages(next.within(s), e.Trims); err != nil {
			return m, err
		}
	}

	next.Bucket = m.bucketAfter(removed, e.Add)
	next.ExpiredTime = m.ExpiredTime
	for _, i := range removed {
		if f := m.Files[i]; f.Last < next.Oldest() {
			next.ExpiredTime = max(next.ExpiredTime, f.LastTime)
		}
	}

	next.Jumps = m.Jumps
	for _, f := range e.Add {
		if f.Jump() && f.First > m.End() {
			next.Jumps = append(slices.Clip(next.Jumps), jump.Jump{After: f.First - 1, Last: f.Last})
		}
	}
	return next, nil
}

// locate returns the indexes of the files with these hashes, in ascending order. It skips unknown and repeated hashes.
func (m Manifest) locate(hashes []Hash) []int {
	wanted := make(map[Hash]bool, len(hashes))
	var firstBytes [256]bool // saves most lookups in the map
	for _, h := range hashes {
		wanted[h], firstBytes[h[0]] = true, true
	}

	found := make([]int, 0, len(hashes))
	for i := 0; i < len(m.Files) && len(wanted) > 0; i++ {
		if h := &m.Files[i].Hash; firstBytes[h[0]] && wanted[*h] {
			delete(wanted, *h)
			found = append(found, i)
		}
	}
	return found
}

// insert adds files to a sorted list, and keeps it sorted. It moves each file of the list at most once.
func insert(list, add []FileMeta) []FileMeta {
	add = slices.SortedFunc(slices.Values(add), compareFiles)
	end := len(list) // list[:end] hasn't moved
	list = append(list, add...)
	for n, f := range slices.Backward(add) {
		i, _ := slices.BinarySearchFunc(list[:end], f, compareFiles)
		copy(list[i+n+1:], list[i:end])
		list[i+n] = f
		end = i
	}
	return list
}

// span selects the ranges whose first seq is in [from, to].
type span struct{ from, to uint64 }

// spans returns the parts of the manifest that an edit can make invalid, oldest first. They don't overlap. Each has
// ranges that lose or gain files, and an unchanged range on both sides, unless the manifest ends there.
func (m Manifest) spans(removed []int, add []FileMeta) (out []span) {
	changed := make([]uint64, 0, len(removed)+len(add))
	for _, i := range removed {
		changed = append(changed, m.Files[i].First)
	}
	for _, f := range add {
		changed = append(changed, f.First)
	}
	slices.Sort(changed)

	for _, first := range slices.Compact(changed) {
		s := span{0, math.MaxUint64}
		start, end := m.bounds(span{first, first})
		if start > 0 {
			s.from = m.Files[start-1].First
		}
		if end < len(m.Files) {
			s.to = m.Files[end].First
		}

		if n := len(out); n > 0 && s.from <= out[n-1].to {
			out[n-1].to = s.to
		} else {
			out = append(out, s)
		}
	}
	return out
}

// bounds returns the indexes of a span's first file, and of the file after its last.
func (m Manifest) bounds(s span) (start, end int) {
	start = sort.Search(len(m.Files), func(i int) bool { return m.Files[i].First >= s.from })
	end = sort.Search(len(m.Files), func(i int) bool { return m.Files[i].First > s.to })
	return start, end
}

// within returns a manifest with only the files of a span.
func (m Manifest) within(s span) Manifest {
	start, end := m.bounds(s)
	return Manifest{Files: m.Files[start:end]}
}

// keepsBorders checks the boundaries of a new manifest. Oldest and End must not decrease. The new manifest must not
// start in the middle of an old range, and no new range may cross the end of the old manifest.
func (m Manifest) keepsBorders(next Manifest) error {
	switch {
	case next.End() < m.End():
		return fmt.Errorf("the edit moves the end of the files from %d to %d", m.End(), next.End())
	case len(m.Files) == 0 && next.Oldest() == 1:
		return nil
	case next.Oldest() < m.Oldest() || len(m.Files) == 0:
		return fmt.Errorf("the edit moves the start of the files from %d to %d", m.Oldest(), next.Oldest())
	case next.Oldest() == m.End()+1:
		return nil // no old file is left
	}

	if i := m.Find(next.Oldest()); i == len(m.Files) || m.Files[i].First != next.Oldest() {
		return fmt.Errorf("the edit moves the start of the files to %d, which is not the start of a range", next.Oldest())
	}
	if f := next.Files[next.Find(m.End())]; f.Last != m.End() {
		return fmt.Errorf("the edit has a range %d to %d across the end of the files, %d", f.First, f.Last, m.End())
	}
	return nil
}

// keepsMessages refuses a change that loses messages, unless trims is true. An appended range must have all its
// messages.
func (m Manifest) keepsMessages(next Manifest, trims bool) error {
	i := 0
	for _, r := range next.Ranges() {
		want := uint64(0)
		for ; i < len(m.Files) && m.Files[i].Last <= r.Last; i++ {
			if m.Files[i].First >= r.First {
				want += m.Files[i].Messages
			}
		}

		appended := r.First > m.End()
		if appended {
			want = r.Last - r.First + 1
		}
		if appended && r.Files[0].Jump() {
			want = 1 // the placeholder's record
		}

		mayLose := trims && !appended
		if n := r.Messages(); n > want || (n < want && !mayLose) {
			return fmt.Errorf("the files of the range %d to %d have %d messages, want %d", r.First, r.Last, n, want)
		}
	}
	return nil
}

// Check returns an error if there is a gap between ranges, or if a file is invalid or doesn't match its range.
func (m Manifest) Check() error {
	end := uint64(0)
	for _, r := range m.Ranges() {
		if err := r.check(); err != nil {
			return err
		}
		if end > 0 && r.First != end+1 {
			return fmt.Errorf("range %d to %d comes after seq %d", r.First, r.Last, end)
		}
		end = r.Last
	}
	return m.checkBucket()
}

func (r Range) check() error {
	first := r.Files[0]
	for i, f := range r.Files {
		if err := f.check(); err != nil {
			return err
		}

		// Only a merge gives a range several files, and their topics don't overlap.
		collides := i > 0 && (f.Tier == 0 || topic.Compare(r.Files[i-1].LastTopic, f.FirstTopic) >= 0)
		sameRange := f.Last == first.Last && f.FirstTime == first.FirstTime && f.LastTime == first.LastTime
		if collides || !sameRange || f.Tier != first.Tier {
			return fmt.Errorf("file %s doesn't belong to the range %d to %d of tier %d, times %d to %d",
				f.Name(), first.First, first.Last, first.Tier, first.FirstTime, first.LastTime)
		}
	}

	if n := first.Last - first.First + 1; r.Messages() > n {
		return fmt.Errorf("the files of the range %d to %d have %d messages, want %d",
			first.First, first.Last, r.Messages(), n)
	}
	return nil
}
