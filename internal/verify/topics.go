package verify

import (
	"slices"
	"unsafe"
)

// Topics is a table indexed by topic ID. It is a tree of three levels, so that a subscription to a few topics needs
// little memory, whatever their IDs are.
//
// Another goroutine may read names from a copy while the original grows. This is safe because those names were written
// before the copy was made. To change a name, the original first clones the page (the leaf of the tree) that holds it.
type Topics struct {
	groups []*topicGroup
	bytes  int64
}

type (
	topicGroup [groupPages]*topicPage
	topicPage  [pageTopics]topicState
)

const groupPages, pageTopics = 128, 64

type topicState struct {
	name   string
	last   uint64 // seq of the topic's last message that was verified or reported as deleted
	wanted bool
}

// locate returns the indexes of an ID on the three levels.
func locate(id uint32) (group, page, i int) {
	return int(id / pageTopics / groupPages), int(id / pageTopics % groupPages), int(id % pageTopics)
}

// Name returns the name of the topic of a verified message.
func (t *Topics) Name(id uint32) string { return t.get(id).name }

// Bytes returns the memory of the table, without the text of the names.
func (t Topics) Bytes() int64 { return t.bytes }

// get returns nil for an ID on a page that doesn't exist.
func (t *Topics) get(id uint32) *topicState {
	if g, p, i := locate(id); g < len(t.groups) && t.groups[g] != nil && t.groups[g][p] != nil {
		return &t.groups[g][p][i]
	}
	return nil
}

func (t *Topics) make(id uint32) *topicState {
	g, p, i := locate(id)
	if g >= len(t.groups) {
		t.groups = append(t.groups, make([]*topicGroup, g+1-len(t.groups))...)
	}
	if t.groups[g] == nil {
		t.groups[g] = new(topicGroup)
		t.bytes += int64(unsafe.Sizeof(topicGroup{}))
	}
	if t.groups[g][p] == nil {
		t.groups[g][p] = new(topicPage)
		t.bytes += int64(unsafe.Sizeof(topicPage{}))
	}
	return &t.groups[g][p][i]
}

// unshare copies the pages that hold the given IDs, so that their names can change without affecting earlier copies of
// t. The IDs must exist.
func (t *Topics) unshare(ids []uint32) {
	if len(ids) == 0 {
		return
	}
	old := t.groups
	t.groups = slices.Clone(old)
	for _, id := range ids {
		g, p, _ := locate(id)
		if t.groups[g] == old[g] {
			t.groups[g] = new(*old[g])
		}
		if t.groups[g][p] == old[g][p] {
			t.groups[g][p] = new(*old[g][p])
		}
	}
}
