package recovery

import (
	"context"
	"errors"

	"chorale/internal/message"
	"chorale/segments"
	"chorale/tip"
)

// This file has the interface behind which a cursor reads, and its readers of the files and of the tip.

// reader returns a cursor's messages from one place, beginning at the cursor's position. It leaves deleted messages
// in, because the cursor removes them for all readers.
type reader interface {
	// Read is like segments.Reader.Read, and never waits. It returns errLeave if another reader must continue.
	Read(dst []byte, limit int) ([]byte, message.Progress, error)
	// Waiting reports whether Read can't continue until memory is free or the object store has answered.
	Waiting() bool
	// Wait blocks until Read can continue. The error is that of ctx.
	Wait(ctx context.Context) error
	// Paced reports whether other cursors decide how fast the reader advances. The cursor then stays with it until
	// errLeave, and waits for it only in AwaitReady, because its caller may hold something that the others need.
	Paced() bool

	// Loaded returns the seq up to which the messages are decoded already, or 0.
	Loaded() uint64
	// BytesExamined returns how much the reader has read so far.
	BytesExamined() int64
	// Bytes returns the memory that the reader keeps between two reads, unless something else counts it.
	Bytes() int64
	Close()
}

// errLeave is no failure: the cursor closes its reader, and chooses another one for the next read.
var errLeave = errors.New("the reader can't continue")

// noReader stands in while a cursor has no reader. Readers embed it for the methods that they don't need.
type noReader struct{}

func (noReader) Read(dst []byte, _ int) ([]byte, message.Progress, error) {
	return dst, message.Progress{}, errLeave
}

func (noReader) Waiting() bool              { return false }
func (noReader) Wait(context.Context) error { return nil }
func (noReader) Paced() bool                { return false }
func (noReader) Loaded() uint64             { return 0 }
func (noReader) BytesExamined() int64       { return 0 }
func (noReader) Bytes() int64               { return 0 }
func (noReader) Close()                     {}

// use closes the cursor's reader, and replaces it.
func (c *Cursor) use(r reader) {
	c.reader.Close()
	c.reader = r
}

func (c *Cursor) closeReader() { c.use(noReader{}) }

// advance reads from the cursor's reader, and moves the position.
func (c *Cursor) advance(dst []byte, limit int) ([]byte, message.Progress, error) {
	before := c.reader.BytesExamined()
	dst, p, err := c.reader.Read(dst, limit)
	c.examined += c.reader.BytesExamined() - before
	c.pos = p.Scanned

	if err == errLeave {
		c.closeReader()
		err = nil
	}
	return dst, p, err
}

// fileReader reads the history: the files and the memtables.
type fileReader struct{ *segments.Reader }

func (fileReader) Paced() bool { return false }

// useFiles returns the cursor's reader of the history, which it opens if necessary.
func (c *Cursor) useFiles() fileReader {
	r, isOpen := c.reader.(fileReader)
	if !isOpen {
		r.Reader = c.source.History.NewReader(c.sel, c.pos)
		r.SetOwner(c.source.Owner)
		if c.latest != nil {
			r.Only(c.latest.values)
		}
		c.use(r)
	}
	return r
}

func (c *Cursor) readHistory(dst []byte, limit int, stop uint64) ([]byte, message.Progress, error) {
	r := c.useFiles()
	r.StopAt(stop)
	r.EndAt(c.end)
	return c.advance(dst, limit)
}

// tipReader reads the tip. Only matching messages count as examined.
type tipReader struct {
	noReader
	tip      *tip.Reader
	examined int64
}

func (r *tipReader) Read(dst []byte, limit int) ([]byte, message.Progress, error) {
	before := len(dst)
	dst, p, err := r.tip.Read(dst, limit)
	r.examined += int64(len(dst) - before)
	if errors.Is(err, tip.ErrEvicted) { // the cursor has fallen behind, and finds the messages in the history
		err = errLeave
	}
	return dst, p, err
}

func (r *tipReader) BytesExamined() int64 { return r.examined }

func (c *Cursor) readTip(dst []byte, limit int) ([]byte, message.Progress, error) {
	r, isOpen := c.reader.(*tipReader)
	if !isOpen {
		r = new(tipReader)
		c.use(r)
		r.tip = c.source.Tip.NewReader(c.sel, c.pos)
	}
	r.tip.Use(c.watcher)
	return c.advance(dst, limit)
}

// seek moves the cursor forward, past messages that it doesn't want.
func (c *Cursor) seek(pos uint64) {
	c.pos = pos
	if r, inTip := c.reader.(*tipReader); inTip {
		r.tip.Seek(pos)
	} else {
		c.closeReader()
	}
}

// readsTip reports whether the cursor has no reader but that of the tip, which is cheap to replace.
func (c *Cursor) readsTip() bool {
	switch c.reader.(type) {
	case noReader, *tipReader:
		return true
	}
	return false
}
