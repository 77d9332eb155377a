package scan

import (
	"chorale/segments/files"
	"chorale/segments/format"
)

// Amount is an estimate with bounds: Low <= Estimate <= High.
type Amount struct{ Low, Estimate, High uint64 }

// Exactly returns an Amount that is known to be exactly n.
func Exactly(n uint64) Amount { return Amount{n, n, n} }

// Plus returns the sum of two amounts.
func (a Amount) Plus(b Amount) Amount {
	return Amount{a.Low + b.Low, a.Estimate + b.Estimate, a.High + b.High}
}

// Exact reports whether the amount is certain.
func (a Amount) Exact() bool { return a.Low == a.High }

// TrimPoints says which messages count as deleted although they are still in files. A message is deleted if its seq is below
// the trim point of its topic. The zero value means that no messages are deleted.
type TrimPoints struct {
	Of      func(id uint32) uint64 // trim point of a topic
	Highest uint64                 // highest trim point of any topic, or 0
}

// Plan describes what a reader would read from one range of the history, and what it would find there.
type Plan struct {
	First, Last uint64
	Files       int // number of files in the range; 0 if the messages are in memory
	Asked       int // number of files that may contain a wanted topic
	Touched     int // number of files from which blocks would be read
	Blocks      uint64
	IndexBytes  uint64 // bytes of the indexes
	Stored      uint64 // bytes of the blocks, as they are in the files
	Cached      uint64 // how many bytes of indexes and blocks are in the cache now
	Decoded     uint64 // bytes of the blocks after decompression
	// Remote is how many of the files are read from the object store. Requests and Fetched (in bytes) are the cost of
	// fetching the blocks that aren't cached.
	Remote            int
	Requests, Fetched uint64
	// Messages is the number of wanted messages, and Bytes is the size of their records.
	Messages, Bytes Amount
}

// Read returns how many bytes are read from files.
func (p Plan) Read() uint64 { return p.IndexBytes + p.Stored }

// Explain returns the plan for reading the range [first, last], starting after seq pos. Pass the files of the range that may
// contain wanted messages. Explain reads indexes and topic lists, but no blocks. It returns the same errors as Open.
func (s *Scanner) Explain(q *Query, trims TrimPoints, first, last, pos uint64, list []*files.File) (Plan, error) {
	p := Plan{First: pos + 1, Last: last}
	c, err := s.Open(q, first, last, pos, list)
	if err != nil {
		return p, err
	}
	defer c.Close()
	p.Asked, p.Touched = len(list), len(c.parts)
	for _, f := range list {
		p.IndexBytes += uint64(f.IndexBytes())
		p.cached(uint64(f.IndexBytes()), s.Cache.indexes.has(f))
		if f.Remote != nil {
			p.Remote++
		}
	}
	c.eachRemote(c.blocks, func(r files.Remote, parts []format.Part) {
		requests, bytes := r.Cost(parts)
		p.Requests, p.Fetched = p.Requests+requests, p.Fetched+bytes
	})
	for _, e := range c.blocks {
		x := &c.parts[e.part]
		stored := uint64(x.index.Blocks[e.block].Stored)
		p.Stored += stored
		p.cached(stored, s.Cache.blocks.has(key{x.file, e.block}))
		p.Decoded += uint64(e.bytes)
		p.Blocks++
	}
	if q.sel.All() && pos+1 == first && trims.Highest <= first {
		p.Messages, p.Bytes = Exactly(c.messages), Exactly(p.Decoded)
		return p, nil
	}
	for i := range c.parts {
		if err := p.count(c, &c.parts[i], trims); err != nil {
			return p, err
		}
	}
	return p, nil
}

func (p *Plan) cached(bytes uint64, here bool) {
	if here {
		p.Cached += bytes
	}
}

// count adds a file's wanted messages and their bytes to the plan. The numbers come from the file's topic list.
func (p *Plan) count(c *Scan, x *part, trims TrimPoints) error {
	if err := c.openHandle(x); err != nil {
		return err
	}
	defer c.closeHandle(x)
	topics, err := x.file.Topics(x.handle)
	if err != nil {
		return c.reportDamage(x.file, err)
	}
	for _, t := range topics {
		from := p.First
		if trims.Highest > from {
			from = max(from, trims.Of(t.ID))
		}
		if c.q.sel.Match(t.ID) && t.Last >= from {
			p.Messages = p.Messages.Plus(portion(t.Messages, t, from))
			p.Bytes = p.Bytes.Plus(portion(t.Bytes, t, from))
		}
	}
	return nil
}

// portion estimates how many of a topic's n messages (or bytes) are at or after the given seq. It assumes that they are
// spread evenly between t.First and t.Last.
func portion(n uint64, t format.TopicVolume, from uint64) Amount {
	if from <= t.First {
		return Exactly(n)
	}
	share := float64(t.Last-from+1) / float64(t.Last-t.First+1)
	return Amount{0, uint64(float64(n) * share), n}
}
