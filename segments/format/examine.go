package format

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"time"

	"chorale/internal/message"
)

// Report is the result of Examine. Its JSON is the output of chorale inspect --json.
type Report struct {
	Path      string        `json:"path"`
	Bytes     int64         `json:"bytes"`
	Hash      string        `json:"sha256"`
	First     uint64        `json:"first_seq"`
	Last      uint64        `json:"last_seq"`
	FirstTime time.Time     `json:"first_time,omitzero"`
	LastTime  time.Time     `json:"last_time,omitzero"`
	Messages  uint64        `json:"messages"`
	Footer    Footer        `json:"-"`
	Content   uint32        `json:"-"` // see Summary.Content; only set if the file is intact
	Blocks    int           `json:"blocks"`
	Records   uint64        `json:"record_bytes"`     // of all blocks, before compression
	Projected uint64        `json:"projection_bytes"` // of the blocks in the projection, as stored
	Topics    []TopicVolume `json:"topics"`
	Findings  []string      `json:"findings"` // empty if the file is intact
	first     error
}

// maxFindings limits how many problems a report lists. Further problems usually have the same cause.
const maxFindings = 20

func (r *Report) add(finding error) {
	switch n := len(r.Findings); {
	case finding == nil || n > maxFindings:
		return
	case n == 0:
		r.first = finding
	case n == maxFindings:
		r.Findings = append(r.Findings, "and more")
		return
	}
	r.Findings = append(r.Findings, finding.Error())
}

// Err returns the first problem that was found, or nil if the file is intact.
func (r *Report) Err() error { return r.first }

// Examine reads a whole file and checks everything that can be checked without other files. It verifies the checksums
// and each message's link to the previous message of its topic. Then it rebuilds the indexes from the messages and
// compares them with the stored indexes. It also compares the projection with the row groups. If the file is damaged,
// the report describes the readable parts.
//
// It serves chorale inspect, and locates the damage in a file with a wrong hash.
func Examine(r io.ReaderAt, size int64, path string) *Report {
	x := &Report{Path: path, Bytes: size, Topics: []TopicVolume{}, Findings: []string{}} // not null in JSON
	sum := sha256.New()
	_, err := io.Copy(sum, io.NewSectionReader(r, 0, size))
	x.add(err)
	x.Hash = hex.EncodeToString(sum.Sum(nil))

	f, err := Open(r, size, path)
	if err != nil {
		x.add(err)
		return x
	}
	h := f.Header
	x.Footer = f.Footer
	x.First = h.First
	x.Last = h.Last
	x.FirstTime = time.Unix(0, h.FirstTime).UTC()
	x.LastTime = time.Unix(0, h.LastTime).UTC()

	d, err := f.Directory(r)
	if err != nil {
		x.add(err)
		return x
	}

	topics, err := f.Topics(nil, r, d, 0, len(d.TopicPages))
	x.add(err)
	e := examiner{file: f, report: x, topics: make(map[uint32]*examinedTopic)}
	for _, t := range topics {
		x.Topics = append(x.Topics, t.TopicVolume)
		none := tally{TopicVolume: TopicVolume{Name: t.Name, ID: t.ID}}
		e.topics[t.ID] = &examinedTopic{none, none}
	}

	for _, p := range d.TimePages {
		x.add(f.eachLeaf(r, []Page{p.Page}, func(l Leaf, b []byte) error { return f.EachInstant(l, b, func(Instant) {}) }))
	}

	blocks, err := f.Blocks(nil, r, d, 0, len(d.BlockPages))
	x.Blocks = d.Blocks
	if err != nil {
		x.add(err)
		return x
	}
	e.blocks(r, blocks)
	return x
}

// examiner checks the messages of a file.
type examiner struct {
	file   *File
	report *Report
	topics map[uint32]*examinedTopic
}

// examinedTopic counts a topic's records in the row groups, and in the projection.
type examinedTopic struct{ grouped, projected tally }

type tally struct {
	TopicVolume
	sum uint32 // of the records
}

// blocks checks all blocks. To check the indexes, it rebuilds the file from the blocks and compares the hashes.
// It copies the stored bytes of each block, because another build may have compressed them differently.
func (e *examiner) blocks(r io.ReaderAt, blocks []Block) {
	w := NewWriter(io.Discard, e.file.Header)
	for _, b := range blocks {
		stored, err := e.file.ReadPart(r, b.Part())
		var records []byte
		if err == nil {
			records, err = e.file.Decompress(nil, b, stored)
		}
		if err == nil {
			err = e.records(b, records)
		}
		e.report.add(err)
		e.report.Records += uint64(b.Bytes)
		if b.Projected {
			e.report.Projected += uint64(b.Stored)
		} else {
			e.report.Messages += uint64(b.Count)
		}

		if e.report.first == nil {
			w.projecting = b.Projected
			for r := range message.Records(records) {
				w.indexRecord(r, w.topics.number(r.Topic()))
			}
			parts, _, _ := splitBlock(stored) // it has just been decoded
			w.writeBlock(parts, b.Sum)
		}
	}
	if e.report.first != nil {
		return
	}

	for _, t := range e.topics {
		w.topic(t.grouped.ID).volume = t.grouped.TopicVolume
		if t.projected.Messages > 0 && t.projected != t.grouped {
			e.report.add(e.file.Damage(HeaderBytes,
				fmt.Errorf("topic %d has other messages in the projection than in the row groups", t.grouped.ID)))
		}
	}
	s, err := w.Finish()
	e.report.add(err)
	e.report.Content = s.Content
	if got := hex.EncodeToString(s.Hash[:]); got != e.report.Hash {
		e.report.add(e.file.Damage(e.file.Footer.Sections[0].Off,
			fmt.Errorf("the indexes don't match the messages, which belong in a file with SHA-256 %s", got)))
	}
}

// records checks and counts the records of a block. In either order, the records of a topic ascend by seq. The Prev
// of a topic's first record is not checked, because the previous message may be deleted or in another file.
func (e *examiner) records(b Block, records []byte) error {
	h := e.file.Header
	for len(records) > 0 {
		r, rest, err := message.Split(records)
		if err == nil {
			err = r.Check()
		}
		if err != nil {
			return e.file.Damage(b.Off, err)
		}

		t := e.tallyOf(r.Topic(), b)
		switch {
		case r.Seq() < h.First || r.Seq() > h.Last || t == nil:
			err = fmt.Errorf("seq %d of topic %d doesn't belong to the file", r.Seq(), r.Topic())
		case t.Messages > 0 && r.Prev() != t.Last && r.Prev() != 0: // a deleted topic begins again with 0
			err = fmt.Errorf("seq %d of topic %d: the previous one should be %d, the file has %d",
				r.Seq(), r.Topic(), r.Prev(), t.Last)
		}
		if err != nil {
			return e.file.Damage(b.Off, err)
		}

		t.Add(r.Seq(), message.Stride(len(r)))
		t.sum = message.SumMore(message.SumMore(t.sum, r[:sumsAt]), r.Body()) // their own CRCs would cancel them out
		records = rest
	}
	return nil
}

// tallyOf returns the tally to which a topic's records in a block belong, or nil if the topic index lacks the topic.
func (e *examiner) tallyOf(id uint32, b Block) *tally {
	switch t := e.topics[id]; {
	case t == nil:
		return nil
	case b.Projected:
		return &t.projected
	default:
		return &t.grouped
	}
}
