package segments

import (
	"io"
	"slices"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments/format"
)

// copier copies messages from the inputs of a merge to a store, one input and one span of topics at a time. It decodes
// a block only if its topics are sorted again, if it also has other topics, or if it may have expired messages.
//
// A quiet topic has too few messages to fill blocks of its own. Copying its blocks would leave it scattered, so its
// messages from several inputs are sorted into one new row group. The blocks of busy topics are copied as they are.
type copier struct {
	*merge
	to      *format.Writer
	quiet   *format.RowGroup // gets the messages that are sorted again
	hashing bool             // nothing is stored: the merge only computes the hash, to find a store that exists already

	// The current input:
	in      *file
	group   *inputGroup // of c.in
	topics  []keptTopic
	byBlock [][]uint32 // for each block of the input: its kept topics, as indexes in c.topics

	// buffers
	entries         []format.Topic
	ids             []uint32
	stored, records []byte
}

// keptTopic is a topic of which the store gets at least one message from the input.
type keptTopic struct {
	id    uint32
	sorts bool   // the topic is quiet, so its messages are sorted again instead of being copied in blocks
	trim  uint64 // the trim point, or 0 if no message has expired
	name  string // only set if trim is
}

// topicPagesAtOnce is how many pages of a topic index are read at a time, if all are needed.
const topicPagesAtOnce = 16

// copy copies the topics of a span from c.in, whose bytes r reads.
func (c *copier) copy(r io.ReaderAt, s topic.Span) error {
	d, err := c.in.Directory(r)
	if err != nil {
		return err
	}

	c.byBlock = make([][]uint32, d.Blocks)
	c.topics = c.topics[:0]
	for from, to := d.PageOf(s.From), d.PageOf(s.To)+1; from < to; from += topicPagesAtOnce {
		c.entries, err = c.in.Topics(c.entries[:0], r, d, from, min(from+topicPagesAtOnce, to))
		if err != nil {
			return err
		}
		for i := range c.entries {
			if t := &c.entries[i]; topic.Compare(t.Name, s.From) >= 0 && topic.Compare(t.Name, s.To) < 0 {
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
	kept := keptTopic{id: t.ID, sorts: c.group.sorts(t.Name)}
	switch trim := c.o.TrimPoint(t.ID, t.Name); {
	case t.First >= trim: // nothing has expired, so the input's totals stay true
		c.to.Count(t.TopicVolume)
	case t.Last >= trim: // copyRecords counts what remains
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

	for len(parts) > 0 {
		n, size := format.Neighbours(parts)
		// Pace throttles the merge. Hashing is exempt, or finding a store after a restart would take as long as writing it.
		paced := size
		if c.hashing {
			paced = 0
		}
		if err := c.o.Pace(paced); err != nil {
			return err
		}

		c.stored = slices.Grow(c.stored[:0], int(size))[:size]
		if err := c.in.ReadParts(r, parts[:n], c.stored); err != nil {
			return err
		}

		stored := c.stored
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
	whole := len(kept) == int(x.Topics) // the store gets every record
	sorted := 0
	c.ids = c.ids[:0]
	for _, i := range kept {
		t := &c.topics[i]
		whole = whole && t.trim == 0
		c.ids = append(c.ids, t.id)
		if t.sorts {
			sorted++
		}
	}

	partlySorted := 0 < sorted && sorted < len(kept)
	if !whole || partlySorted {
		return c.copyRecords(x, stored, kept)
	}

	if sorted > 0 {
		var err error
		c.records, err = c.in.Decompress(c.records, x, stored)
		if err == nil {
			c.quiet.Add(c.records)
		}
		return err
	}

	// The bytes stay as they are, but the block index counts seqs from the start of the new file.
	shift := uint32(c.in.Header.First - c.header.First)
	x.First += shift
	x.Last += shift
	c.to.Copy(x, stored, c.ids)
	return nil
}

// copyRecords copies the records that the store gets from a block. Those that aren't sorted again make up a new block.
func (c *copier) copyRecords(x format.Block, stored []byte, kept []uint32) error {
	byID := make(map[uint32]*keptTopic, len(kept))
	for _, i := range kept {
		byID[c.topics[i].id] = &c.topics[i]
	}
	records, err := c.in.DecompressOnly(c.records, x, stored, func(id uint32, seq uint64) bool {
		t := byID[id]
		return t != nil && seq >= t.trim
	})
	if err != nil {
		return err
	}

	c.records = records[:0]
	for len(records) > 0 {
		r, rest, err := message.Split(records)
		if err != nil {
			return c.in.Damage(x.Off, err)
		}
		t, padded := byID[r.Topic()], records[:len(records)-len(rest)]
		if t.trim > 0 {
			v := format.TopicVolume{ID: t.id, Name: t.name}
			v.Add(r.Seq(), len(padded))
			c.to.Count(v)
		}

		if t.sorts {
			c.quiet.Add(padded)
		} else {
			c.records = append(c.records, padded...) // in place
		}
		records = rest
	}

	if len(c.records) > 0 {
		c.to.Add(c.records)
	}
	return nil
}
