package segments

import (
	"cmp"
	"io"
	"slices"

	"chorale/segments/format"
)

// This file estimates how much of a data file a rewrite would keep. The leader chooses its rewrites by that.
//
// The problem: the topic index has only the bytes, the first seq and the last seq of each topic. If a topic had a burst
// of 100 MiB in the seqs 1 to 1,000, and then a trickle up to seq 100,000, a trim point at 1,001 removes nearly all of
// its bytes, but only 1 % of its seqs. And the index has uncompressed sizes, so it doesn't tell what they take on disk.
//
// The rule: count blocks instead, by their stored size. The indexes have the seqs and the topics of each block, which
// shows that most blocks are kept or removed as a whole. The others are mixed. If they are a large part of the file, as
// with many quiet topics or with KeepLast, no index can tell more. So some of them are read as samples.

// samplesPerFile is how many blocks are read if all blocks of a file are mixed. Each sample stands for about
// 1/samplesPerFile of the file, so fewer mixed blocks need fewer samples.
const samplesPerFile = 32

// KeptShare estimates which fraction of a file's size stays if it is rewritten with the given MergeOptions.TrimPoint.
// It reads the file's indexes, and up to samplesPerFile blocks. Its errors are those of Volumes.
//
// It reads no blocks from the object store, where each would take a request, and assumes that their messages are spread
// evenly. The estimate matters less for such a file, because it takes no space on the disk.
func (h *History) KeptShare(meta FileMeta, trimPoint func(id uint32, name string) uint64) (share float64, err error) {
	files, err := h.refAll([]FileMeta{meta})
	if err != nil {
		return 0, err
	}
	defer unrefAll(files)

	err = h.readFile(files[0], func(r io.ReaderAt) error {
		c := keptCount{file: files[0], r: r, trimPoints: map[uint32]uint64{}}
		if err := c.readIndexes(trimPoint); err != nil {
			return err
		}
		share, err = c.share()
		return err
	})
	return share, err
}

// keptCount is one call of KeptShare.
type keptCount struct {
	file *file
	r    io.ReaderAt

	blocks     []countedBlock    // including those of the projection
	trimPoints map[uint32]uint64 // by ID, only of the topics that lose messages
}

// countedBlock is a block, and what the indexes say about its topics.
type countedBlock struct {
	format.Block
	// keptTopics is the sum of the fraction that each of its topics keeps, if the messages are spread evenly.
	keptTopics float64
}

func (b countedBlock) likelyShare() float64 { return b.keptTopics / float64(b.Topics) }

func (b countedBlock) isMixed() bool { return 0 < b.keptTopics && b.keptTopics < float64(b.Topics) }

// readIndexes fills c.blocks and c.trimPoints.
func (c *keptCount) readIndexes(trimPoint func(id uint32, name string) uint64) error {
	dir, err := c.file.Directory(c.r)
	if err != nil {
		return err
	}
	blocks, err := c.file.Blocks(nil, c.r, dir, 0, len(dir.BlockPages))
	if err != nil {
		return err
	}
	for _, b := range blocks {
		c.blocks = append(c.blocks, countedBlock{Block: b})
	}

	var topics []format.Topic
	for page := 0; page < len(dir.TopicPages); page += topicPagesAtOnce {
		prefetchTopics(c.file, dir, 0, page, len(dir.TopicPages))
		topics, err = c.file.Topics(topics[:0], c.r, dir, page, min(page+topicPagesAtOnce, len(dir.TopicPages)))
		if err != nil {
			return err
		}
		for i := range topics {
			c.addTopic(&topics[i], trimPoint(topics[i].ID, topics[i].Name))
		}
	}
	return nil
}

// addTopic adds a topic to each of its blocks.
func (c *keptCount) addTopic(t *format.Topic, trimPoint uint64) {
	if trimPoint > t.First {
		c.trimPoints[t.ID] = trimPoint
	}

	for number := range t.AllBlocks() {
		b := &c.blocks[number]
		first := max(t.First, c.file.Meta.First+uint64(b.First))
		last := min(t.Last, c.file.Meta.First+uint64(b.Last))
		switch {
		case trimPoint <= first:
			b.keptTopics++
		case trimPoint <= last:
			b.keptTopics += float64(last-trimPoint+1) / float64(last-first+1)
		}
	}
}

// share returns the result of KeptShare.
func (c *keptCount) share() (float64, error) {
	var allBytes, keptBytes float64
	var mixed []countedBlock
	for _, b := range c.blocks {
		allBytes += float64(b.Stored)
		if b.isMixed() && c.file.Remote == nil {
			mixed = append(mixed, b)
		} else {
			keptBytes += float64(b.Stored) * b.likelyShare()
		}
	}

	// Divide the mixed blocks into groups of similar ones. The block with the middle byte of each group is its sample.
	// In the file, old and new blocks take turns, so samples at equal distances there could all be old.
	slices.SortStableFunc(mixed, func(a, b countedBlock) int { return cmp.Compare(a.likelyShare(), b.likelyShare()) })
	for len(mixed) > 0 {
		group, groupBytes := takeBlocks(mixed, allBytes/samplesPerFile)
		firstHalf, _ := takeBlocks(group, groupBytes/2)
		share, err := c.measure(firstHalf[len(firstHalf)-1].Block)
		if err != nil {
			return 0, err
		}
		keptBytes += groupBytes * share
		mixed = mixed[len(group):]
	}
	return keptBytes / allBytes, nil
}

// takeBlocks returns the first blocks that together have at least the given stored size, or else all, and their size.
func takeBlocks(blocks []countedBlock, leastBytes float64) (taken []countedBlock, bytes float64) {
	n := 0
	for ; n < len(blocks) && bytes < leastBytes; n++ {
		bytes += float64(blocks[n].Stored)
	}
	return blocks[:n], bytes
}

// measure reads a block, and returns the fraction of its stored size that is kept. It compresses the kept records
// again, because they can compress much better or worse than the others.
func (c *keptCount) measure(b format.Block) (float64, error) {
	stored, err := c.file.ReadPart(c.r, b.Part())
	if err != nil {
		return 0, err
	}

	isKept := func(id uint32, seq uint64) bool { return seq >= c.trimPoints[id] }
	kept, err := c.file.DecompressOnly(nil, b, stored, isKept)
	if err != nil || len(kept) == 0 {
		return 0, err
	}
	return min(float64(format.StoredBytes(kept))/float64(b.Stored), 1), nil
}
