package segments

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"chorale/message"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/topic"
)

// MergeOptions describes a merge, which turns neighbouring ranges into one sorted run: files (stores) split by topic.
type MergeOptions struct {
	Job    uint64     // log index of the compaction job; Install compares the stores only with that job's edit
	Inputs []FileMeta // all files of the ranges, in the order of the manifest
	// Split assigns the topics to stores. It receives the topics that still have messages, in tree order (see
	// topic.Compare). It returns a function that maps a topic to its store, 0 to stores-1.
	Split func(topics []format.TopicVolume) (stores int, of func(topic uint32) int)
	// TrimPoint returns the seq before which a topic's messages have expired. The merge leaves out these messages. It
	// always keeps the last message of the range, so that each range has at least one file.
	TrimPoint func(id uint32, name string) uint64
	// Pace is called with the size of each read, and can abort the merge by returning an error.
	Pace func(bytes int64) error
}

// mergeRead is how many bytes of neighbouring blocks are read at once.
const mergeRead = 1 << 20

// merge copies blocks from its inputs to its stores. It decodes a block only if the block contains deleted messages or its
// topics go to several stores.
type merge struct {
	h      *History
	o      MergeOptions
	header format.Header
	level  uint8
	inputs []*mergeInput
	topics []format.TopicVolume // those that the merge keeps, in tree order
	places map[uint32]int32     // index in m.topics, by topic ID
	stores [][]mergePart
}

type mergeInput struct {
	*file
	index  *format.Index
	topics [][]uint32 // of each block
	list   []format.TopicVolume
	fates  map[uint32]fate // by topic
}

// fate is what happens to one topic's messages in one input.
type fate struct {
	store int32  // destination, or -1 if all messages are deleted
	whole bool   // no message is deleted
	trim  uint64 // the trim point, or 0 if whole is true
}

// mergePart is what a store gets from one input.
type mergePart struct {
	*mergeInput
	store  int32
	whole  []int32 // topics without deleted messages, as indexes in mergeInput.list
	blocks []mergeBlock
}

type mergeBlock struct {
	number uint32
	copied bool // the store gets the whole block
}

// Merge writes the stores of a sorted run and returns their descriptions, in the order of the manifest. The files are
// durable, but unused until an edit adds them to the manifest. If no edit does, DeleteUnneeded deletes them. A store that
// exists already, for example after a restart, is not written again. The bytes depend only on the options and the inputs.
func (h *History) Merge(o MergeOptions) ([]FileMeta, error) {
	m := &merge{h: h, o: o}
	first, last := o.Inputs[0], o.Inputs[len(o.Inputs)-1]
	m.header = format.Header{First: first.First, Last: last.Last, FirstTime: first.FirstTime, LastTime: last.LastTime}
	for _, f := range o.Inputs {
		m.level = max(m.level, f.Level)
	}
	if first.First != last.First || m.level == 0 {
		m.level++
	}
	defer m.close()
	for _, f := range o.Inputs {
		if err := m.open(f); err != nil {
			return nil, err
		}
	}
	m.divide()
	metas, files, err := m.write()
	if err == nil {
		err = h.o.FS.SyncDir(h.o.Dir)
	}
	return metas, errors.Join(err, h.addOutputs(o.Job, files, err == nil))
}

// open protects an input file from deletion, and reads its indexes and its topic list.
func (m *merge) open(meta FileMeta) error {
	v := m.h.view.Load()
	i := v.manifest.Index(meta)
	if i < 0 || v.source(i) == nil || v.source(i).Hold() != nil {
		return &MissingError{Meta: meta, Position: meta.First}
	}
	in := &mergeInput{file: v.source(i)}
	m.inputs = append(m.inputs, in)
	return m.read(in.file, func(r io.ReaderAt) (err error) {
		if in.index, err = in.Index(r); err == nil {
			in.topics = in.index.ByBlock()
			in.list, err = in.Topics(r)
		}
		return err
	})
}

func (m *merge) close() {
	for _, in := range m.inputs {
		_ = in.Unhold() // failing to delete a dropped input doesn't affect the merge
	}
}

// divide decides what each store gets.
func (m *merge) divide() {
	var lists [][]format.TopicVolume
	for _, in := range m.inputs {
		m.trim(in)
		lists = append(lists, in.list)
	}
	m.topics, m.places = sumVolumes(lists)
	stores, of := m.o.Split(m.topics)
	m.stores = make([][]mergePart, stores)
	for _, in := range m.inputs {
		m.divideInput(in, of)
	}
}

// trim removes a topic from an input's topic list if the merge keeps none of the topic's messages in that input. This must
// happen before the lists are combined, because a later input may use the ID of a forgotten topic for another topic. After
// trim, each ID stands for one topic. A forgotten topic remains only if it has the last message of the range, and then no
// later input can reuse its ID.
func (m *merge) trim(in *mergeInput) {
	in.fates = make(map[uint32]fate, len(in.list))
	in.list = slices.DeleteFunc(in.list, func(v format.TopicVolume) bool {
		f := fate{store: -1, trim: m.o.TrimPoint(v.ID, v.Name)}
		if v.First >= f.trim {
			f.whole, f.trim = true, 0
		}
		in.fates[v.ID] = f
		return v.Last < f.trim && v.Last != m.header.Last
	})
}

func (m *merge) divideInput(in *mergeInput, of func(topic uint32) int) {
	part := func(store int32) *mergePart {
		parts := &m.stores[store]
		if n := len(*parts); n == 0 || (*parts)[n-1].mergeInput != in {
			*parts = append(*parts, mergePart{mergeInput: in, store: store})
		}
		return &(*parts)[len(*parts)-1]
	}
	for i, v := range in.list {
		f := in.fates[v.ID]
		f.store = int32(of(v.ID))
		if in.fates[v.ID] = f; f.whole {
			p := part(f.store)
			p.whole = append(p.whole, int32(i))
		}
	}
	for i, topics := range in.topics {
		copied := true
		for _, id := range topics {
			copied = copied && in.fates[id] == fate{store: in.fates[topics[0]].store, whole: true}
		}
		for _, id := range topics {
			if in.fates[id].store < 0 {
				continue
			}
			p := part(in.fates[id].store)
			if n := len(p.blocks); n == 0 || p.blocks[n-1].number != uint32(i) {
				p.blocks = append(p.blocks, mergeBlock{uint32(i), copied})
			}
		}
	}
}

// write writes the stores. It returns a FileMeta for every store, and a file for each store that isn't in the manifest yet.
func (m *merge) write() (metas []FileMeta, files []*file, err error) {
	find := m.h.finder(m.header.First, m.header.Last)
	for i, parts := range m.stores {
		if parts == nil {
			continue
		}
		f, meta, err := m.h.writeFile(fmt.Sprintf("%020d-%020d.%d", m.header.First, m.header.Last, i), m.level, find, func(to io.Writer) (format.Summary, error) {
			return m.writeStore(to, parts)
		})
		if f != nil {
			files = append(files, f)
		}
		if err != nil {
			return nil, files, err
		}
		metas = append(metas, meta)
	}
	manifest.Sort(metas)
	return metas, files, nil
}

func (m *merge) writeStore(to io.Writer, parts []mergePart) (format.Summary, error) {
	w := format.NewWriter(to, m.header, func(id uint32) string { return m.topics[m.places[id]].Name })
	for _, p := range parts {
		for _, i := range p.whole {
			w.Count(p.list[i])
		}
		err := m.read(p.file, func(r io.ReaderAt) error { return m.writePart(w, r, p) })
		if err != nil {
			return format.Summary{}, err
		}
	}
	return w.Finish()
}

func (m *merge) writePart(w *format.Writer, r io.ReaderAt, p mergePart) error {
	var buf []byte
	for rest := p.blocks; len(rest) > 0; {
		n, first := 1, rest[0].number
		size := int(p.index.Blocks[first].Stored)
		for n < len(rest) && rest[n].number == first+uint32(n) && size+int(p.index.Blocks[rest[n].number].Stored) <= mergeRead {
			size += int(p.index.Blocks[rest[n].number].Stored)
			n++
		}
		if err := m.o.Pace(int64(size)); err != nil {
			return err
		}
		buf = slices.Grow(buf[:0], size)[:size]
		if err := p.ReadBlocks(r, p.index.Blocks[first:][:n], buf); err != nil {
			return err
		}
		stored := buf
		for _, b := range rest[:n] {
			x := p.index.Blocks[b.number]
			if err := m.writeBlock(w, p, b, stored[:x.Stored]); err != nil {
				return err
			}
			stored = stored[x.Stored:]
		}
		rest = rest[n:]
	}
	return nil
}

// writeBlock copies a block, or the part of it that the store gets.
func (m *merge) writeBlock(w *format.Writer, p mergePart, b mergeBlock, stored []byte) error {
	x := p.index.Blocks[b.number]
	if b.copied {
		shift := uint32(p.Header.First - m.header.First)
		x.First, x.Last = x.First+shift, x.Last+shift
		w.Copy(x, stored, p.topics[b.number])
		return nil
	}
	records, err := p.Decompress(nil, x, stored)
	var kept []byte
	for err == nil && len(records) > 0 {
		var r message.Record
		rest := records
		if r, records, err = message.Split(rest); err != nil {
			return p.Damage(x.Off, err)
		}
		f, seq := p.fates[r.Topic()], r.Seq()
		if f.store != p.store || seq < f.trim && seq != m.header.Last {
			continue
		}
		padded := rest[:len(rest)-len(records)]
		if kept = append(kept, padded...); !f.whole {
			w.Count(format.TopicVolume{ID: r.Topic(), Messages: 1, Bytes: uint64(len(padded)), First: seq, Last: seq})
		}
	}
	if len(kept) > 0 {
		w.Add(kept)
	}
	return err
}

// output is a store that Merge has written for a job. It can outlast the job: a slow node may finish a store that the cluster has
// already deleted.
type output struct {
	*file
	job uint64
}

// addOutputs registers the files that Merge has written. If the merge was incomplete (all is false), the files that aren't
// in the manifest become orphans.
func (h *History) addOutputs(job uint64, files []*file, all bool) error {
	var deviating []*file
	h.mu.Lock()
	if all {
		for _, f := range files {
			f.Own() // during the merge, Install may have created a second File for this path
			delete(h.orphans, f.Meta.Name())
			h.outputs = append(h.outputs, output{f, job})
		}
		h.change(func(v *view) { deviating = h.reconcile(v) })
	} else {
		for _, f := range files {
			deviating = append(deviating, h.addFile(f)...)
		}
	}
	h.mu.Unlock()
	h.wake.Notify()
	err := h.quarantineAll(deviating)
	if !all {
		return err
	}
	h.warn(err)
	return nil
}

// finder returns the find callback for writeFile, or nil if no store of this range can exist yet. The callback reports
// whether a store exists already. If the store is an orphan, the callback returns its file and true. If the store is in the
// manifest, the callback returns nil and true.
func (h *History) finder(first, last uint64) func(FileMeta) (*file, bool) {
	v := h.view.Load()
	h.mu.Lock()
	orphan := h.hasOrphan(first, last)
	h.mu.Unlock()
	if i := v.manifest.Find(first); !orphan && (i == len(v.files) || v.manifest.Files[i].Last != last) {
		return nil
	}
	return func(m FileMeta) (*file, bool) {
		if slices.ContainsFunc(h.view.Load().filesAt(m.First), func(f *file) bool { return f != nil && f.Meta.Hash == m.Hash }) {
			return nil, true
		}
		f := h.adopt(m)
		return f, f != nil
	}
}

// read opens an input file and passes it to the callback. A corrupt or absent file is marked as damaged.
func (m *merge) read(f *file, use func(io.ReaderAt) error) error {
	handle, err := f.Acquire()
	if errors.Is(err, fs.ErrNotExist) {
		m.h.markDamaged(f, err)
		return &MissingError{Meta: f.Meta, Position: f.Meta.First}
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Release() }()
	if err = use(handle); errors.Is(err, ErrCorrupt) {
		m.h.markDamaged(f, err)
	}
	return err
}

// sumVolumes adds up topic lists. It returns the sums in tree order, and the position of each topic ID in them.
func sumVolumes(lists [][]format.TopicVolume) (out []format.TopicVolume, index map[uint32]int32) {
	index = make(map[uint32]int32)
	for _, list := range lists {
		for _, v := range list {
			if _, known := index[v.ID]; !known {
				index[v.ID] = int32(len(index))
			}
		}
	}
	out = make([]format.TopicVolume, len(index))
	for _, list := range lists {
		for _, v := range list {
			if sum := &out[index[v.ID]]; sum.Messages == 0 {
				*sum = v
			} else {
				sum.Messages, sum.Bytes, sum.Last = sum.Messages+v.Messages, sum.Bytes+v.Bytes, v.Last
			}
		}
	}
	slices.SortFunc(out, func(a, b format.TopicVolume) int { return topic.Compare(a.Name, b.Name) })
	for i, v := range out {
		index[v.ID] = int32(i)
	}
	return out, index
}
