package segments

import (
	"io"
	"slices"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments/format"
)

// copier copies the messages of some topics from an input of a merge to a store. It decodes a block only if the block
// also has other topics, or may have expired messages.
type copier struct {
	*merge
	in      *file
	to      *format.Writer
	hashing bool // the store is only being hashed; see History.writeFile

	topics  []keptTopic
	byBlock [][]uint32 // for each block of the input: its kept topics, as indexes in c.topics
	ids     []uint32   // buffer for copyBlock
}

// keptTopic is a topic of which the store gets at least one message from the input.
type keptTopic struct {
	id   uint32
	trim uint64 // the trim point, or 0 if no message has expired
	name string // only set if trim is
}

// topicPagesAtOnce is how many pages of a topic index are read at a time, if all are needed.
const topicPagesAtOnce = 32

func (c *copier) copy(r io.ReaderAt, s topic.Span) error {
	d, err := c.in.Directory(r)
	if err != nil {
		return err
	}
	c.byBlock = make([][]uint32, d.Blocks)
	var topics []format.Topic
	for from, to := d.PageOf(s.From), d.PageOf(s.To)+1; from < to; from += topicPagesAtOnce {
		if topics, err = c.in.Topics(topics[:0], r, d, from, min(from+topicPagesAtOnce, to)); err != nil {
			return err
		}
		for i := range topics {
			if t := &topics[i]; topic.Compare(t.Name, s.From) >= 0 && topic.Compare(t.Name, s.To) < 0 {
				c.addTopic(t)
			}
		}
	}
	blocks, err := c.in.Blocks(r, d)
	if err != nil {
		return err
	}
	return c.copyBlocks(r, blocks)
}

// addTopic notes the blocks of a topic, unless all its messages have expired.
//
// A later input may use the ID of a forgotten topic for another topic. But all messages of a forgotten topic have
// expired, so it is left out here.
func (c *copier) addTopic(t *format.Topic) {
	kept := keptTopic{id: t.ID}
	switch trim := c.o.TrimPoint(t.ID, t.Name); {
	case t.First >= trim:
		c.to.Count(t.TopicVolume)
	case t.Last >= trim:
		kept.trim, kept.name = trim, t.Name
	default:
		return
	}
	for block := range t.Blocks() {
		c.byBlock[block] = append(c.byBlock[block], uint32(len(c.topics)))
	}
	c.topics = append(c.topics, kept)
}

// copyBlocks reads the blocks that have kept topics, neighbours together.
func (c *copier) copyBlocks(r io.ReaderAt, blocks []format.Block) error {
	var numbers []int
	var parts []format.Part
	for i, topics := range c.byBlock {
		if topics != nil {
			numbers, parts = append(numbers, i), append(parts, blocks[i].Part())
		}
	}
	var buf []byte
	for len(parts) > 0 {
		n, size := format.Neighbours(parts)
		paced := size
		if c.hashing {
			paced = 0
		}
		if err := c.o.Pace(paced); err != nil {
			return err
		}
		buf = slices.Grow(buf[:0], int(size))[:size]
		if err := c.in.ReadParts(r, parts[:n], buf); err != nil {
			return err
		}
		stored := buf
		for _, i := range numbers[:n] {
			if err := c.copyBlock(blocks[i], stored[:blocks[i].Stored], c.byBlock[i]); err != nil {
				return err
			}
			stored = stored[blocks[i].Stored:]
		}
		numbers, parts = numbers[n:], parts[n:]
	}
	return nil
}

// copyBlock copies a block, or the part of it that the store gets. kept is the block's element of c.byBlock.
func (c *copier) copyBlock(x format.Block, stored []byte, kept []uint32) error {
	whole := len(kept) == int(x.Topics)
	c.ids = c.ids[:0]
	for _, i := range kept {
		whole = whole && c.topics[i].trim == 0
		c.ids = append(c.ids, c.topics[i].id)
	}
	if !whole {
		return c.copyRecords(x, stored, kept)
	}
	shift := uint32(c.in.Header.First - c.header.First)
	x.First += shift
	x.Last += shift
	c.to.Copy(x, stored, c.ids)
	return nil
}

// copyRecords writes a new block with the records that the store gets from a block.
func (c *copier) copyRecords(x format.Block, stored []byte, kept []uint32) error {
	byID := make(map[uint32]*keptTopic, len(kept))
	for _, i := range kept {
		byID[c.topics[i].id] = &c.topics[i]
	}
	records, err := c.in.DecompressOnly(nil, x, stored, func(id uint32, seq uint64) bool {
		t := byID[id]
		return t != nil && seq >= t.trim
	})
	if err != nil || len(records) == 0 {
		return err
	}
	for rest := records; len(rest) > 0; {
		var r message.Record
		if r, rest, err = message.Split(rest); err != nil {
			return c.in.Damage(x.Off, err)
		}
		if t := byID[r.Topic()]; t.trim > 0 {
			v := format.TopicVolume{ID: t.id, Name: t.name}
			v.Add(r.Seq(), message.Stride(len(r)))
			c.to.Count(v)
		}
	}
	c.to.Add(records)
	return nil
}
