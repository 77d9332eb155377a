package segments

import (
	"container/heap"
	"errors"
	"io"
	"io/fs"
	"iter"
	"slices"

	"chorale/internal/topic"
	"chorale/segments/format"
)

// This file lists the topics of data files with their volumes: their numbers of messages and bytes. It reads only the
// topic indexes. Compaction needs the volumes to choose its split, and an erasure to find the files with its topics.

// Volumes returns the topics of some files of the manifest in tree order, with their totals over these files. The files
// must be in the order of the manifest. Volumes keeps only a few pages of each range in memory. Clone a name to keep
// it.
//
// An error ends the sequence. It is ErrNotHere, ErrCorrupt, or a disk error.
func (h *History) Volumes(metas []FileMeta) iter.Seq2[format.TopicVolume, error] {
	return func(yield func(format.TopicVolume, error) bool) {
		files, err := h.refAll(metas)
		if err != nil {
			yield(format.TopicVolume{}, err)
			return
		}
		defer unrefAll(files)
		h.topicsOf(files)(yield)
	}
}

// topicsOf is Volumes for files that the caller protects from deletion. Each range lists its topics in tree order, so
// this is a k-way merge that adds up the entries with the same name.
func (h *History) topicsOf(files []*file) iter.Seq2[format.TopicVolume, error] {
	return func(yield func(format.TopicVolume, error) bool) {
		lists, err := h.openTopicLists(files)
		for err == nil && len(lists) > 0 {
			sum := lists[0].topics[0].TopicVolume
			for err = lists.advance(); err == nil && len(lists) > 0; err = lists.advance() {
				v := &lists[0].topics[0]
				if v.Name != sum.Name {
					break
				}
				// The ID is that of the newest file, since a topic can be forgotten and then return.
				sum.ID = v.ID
				sum.Messages += v.Messages
				sum.Bytes += v.Bytes
				sum.Last = v.Last
			}

			if err == nil && !yield(sum, nil) {
				return
			}
		}

		if err != nil {
			yield(format.TopicVolume{}, err)
		}
	}
}

// topicList reads the topics of one range in tree order.
type topicList struct {
	h      *History
	files  []*file           // the current file, and the later ones
	dir    *format.Directory // of the current file; nil before its first page
	page   int               // the next one to read
	topics []format.Topic    // read, but not yet used
	buf    []format.Topic
}

// fill reads the next pages if l.topics is empty. It stays empty at the end of the list.
func (l *topicList) fill() error {
	if len(l.topics) == 0 && l.dir != nil && l.page == len(l.dir.TopicPages) {
		l.files = l.files[1:]
		l.dir = nil
		l.page = 0
	}
	if len(l.topics) > 0 || len(l.files) == 0 {
		return nil
	}

	f := l.files[0]
	return l.h.readFile(f, func(r io.ReaderAt) (err error) {
		if l.dir == nil {
			l.dir, err = f.Directory(r)
			if err != nil {
				return err
			}
		}

		from := l.page
		prefetchTopics(f, l.dir, 0, from, len(l.dir.TopicPages))
		l.page = min(from+topicPagesAtOnce, len(l.dir.TopicPages))
		l.buf, err = f.Topics(l.buf[:0], r, l.dir, from, l.page)
		l.topics = l.buf
		return err
	})
}

// topicLists is a heap of lists that aren't empty. It is ordered by their next topic, and then by their ranges.
type topicLists []*topicList

func (h *History) openTopicLists(files []*file) (lists topicLists, err error) {
	// A placeholder stands for a range without messages. Its only topic isn't a real one.
	files = slices.DeleteFunc(slices.Clone(files), func(f *file) bool { return f.Meta.Placeholder() })
	for files := range byRange(files) {
		l := &topicList{h: h, files: files}
		if err := l.fill(); err != nil {
			return nil, err
		}
		lists = append(lists, l)
	}
	heap.Init(&lists)
	return lists, nil
}

// byRange returns the files of each range. They must be in the order of the manifest.
func byRange(files []*file) iter.Seq[[]*file] {
	return func(yield func([]*file) bool) {
		for rest := files; len(rest) > 0; {
			n := 1
			for n < len(rest) && rest[n].Meta.First == rest[0].Meta.First {
				n++
			}
			if !yield(rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// advance moves past the first topic of the first list.
func (ls *topicLists) advance() error {
	l := (*ls)[0]
	l.topics = l.topics[1:]
	if err := l.fill(); err != nil {
		return err
	}

	if len(l.topics) == 0 {
		heap.Pop(ls)
	} else {
		heap.Fix(ls, 0)
	}
	return nil
}

func (ls topicLists) Len() int      { return len(ls) }
func (ls topicLists) Swap(i, j int) { ls[i], ls[j] = ls[j], ls[i] }
func (ls *topicLists) Push(x any)   { *ls = append(*ls, x.(*topicList)) }

func (ls topicLists) Less(i, j int) bool {
	a, b := ls[i], ls[j]
	if c := topic.Compare(a.topics[0].Name, b.topics[0].Name); c != 0 {
		return c < 0
	}
	return a.topics[0].First < b.topics[0].First
}

func (ls *topicLists) Pop() any {
	last := (*ls)[len(*ls)-1]
	*ls = (*ls)[:len(*ls)-1]
	return last
}

// refAll returns files of the manifest, and protects them from deletion until unrefAll is called.
func (h *History) refAll(metas []FileMeta) (referenced []*file, err error) {
	v := h.view.Load()
	for _, m := range metas {
		i := v.manifest.Index(m)
		if i < 0 || v.source(i) == nil || v.source(i).Ref() != nil {
			unrefAll(referenced)
			return nil, &MissingError{Meta: m, Position: m.First}
		}
		referenced = append(referenced, v.source(i))
	}
	return referenced, nil
}

func unrefAll(files []*file) {
	for _, f := range files {
		_ = f.Unref() // failing to delete a dropped file doesn't affect the caller's result
	}
}

// readFile opens a referenced file and passes it to the callback. A corrupt or absent file is marked as damaged.
func (h *History) readFile(f *file, use func(io.ReaderAt) error) error {
	handle, err := f.Acquire()
	if errors.Is(err, fs.ErrNotExist) {
		h.markDamaged(f, err)
		return &MissingError{Meta: f.Meta, Position: f.Meta.First}
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Release() }()

	if err = use(handle); errors.Is(err, ErrCorrupt) {
		h.markDamaged(f, err)
	}
	return err
}
