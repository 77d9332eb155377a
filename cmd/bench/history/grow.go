package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/disk"
)

// spaceEvery is the number of bytes that are published between two checks of the free space.
const spaceEvery = 8 << 20

// grow publishes the messages (after, until], or fewer if space runs out. Then it waits for compaction. So the
// recoveries that are measured next read merged files, and compete with no job. The returned step has the new length of
// the history, and what the growth has cost the node.
func (b *bench) grow(ctx context.Context, after, until uint64) (s step, err error) {
	before, err := b.node.resetPeak()
	if err != nil {
		return s, err
	}

	begin := time.Now()
	stopWatching := b.node.watchBacklog(ctx)
	s.Messages, s.Growth.PayloadBytes, err = b.publish(ctx, after, until)
	s.Growth.PeakBacklog = stopWatching()
	if err != nil {
		return s, fmt.Errorf("publish: %w", err)
	}
	if s.Messages == 0 {
		return s, fmt.Errorf("%s has less than %d GiB free: use another -work, or lower -keep-free", b.work, b.freeGiB)
	}

	published := time.Now()
	s.Backlog, err = b.node.settle(ctx)
	if err != nil {
		return s, err
	}

	used, err := b.node.usage()
	s.Growth.Messages = s.Messages - after
	s.Growth.Seconds = published.Sub(begin).Seconds()
	s.Growth.SettleSeconds = time.Since(published).Seconds()
	s.Growth.WrittenBytes = used.since(before).written
	s.Growth.CPUSeconds = used.since(before).cpu
	s.Growth.PeakBytes = used.peak
	return s, err
}

// publish returns the last seq, and the size of the payloads that it has published.
func (b *bench) publish(ctx context.Context, after, until uint64) (seq, bytes uint64, err error) {
	if after == until {
		return after, 0, nil
	}

	log.Printf("publishing up to message %s", commas(until))
	// The node refuses messages while compaction is far behind, and a large merge takes many minutes.
	p, err := b.node.client.Publisher(client.PublisherOptions{GiveUpAfter: time.Hour})
	if err != nil {
		return 0, 0, err
	}

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	// Readers compute the expected message from its seq, so each message must get the seq that it was made for.
	var acked atomic.Uint64
	acked.Store(after)
	done := func(ack client.Ack, err error) {
		if want := acked.Add(1); err != nil {
			fail(err)
		} else if ack.Seq != want {
			fail(fmt.Errorf("message %d got seq %d: no other client may publish to this node", want, ack.Seq))
		}
	}

	last, at := after, time.Now()
	defer progress(func() string {
		now := acked.Load()
		rate := float64(now-last) / time.Since(at).Seconds()
		last, at = now, time.Now()
		return fmt.Sprintf("published %s of %s messages, %s per second",
			commas(now), commas(until), commas(uint64(rate)))
	})()

	var m client.Message
	unchecked := spaceEvery
	for seq = after; seq < until && err == nil; seq++ {
		if unchecked >= spaceEvery {
			var space disk.Space
			if space, err = disk.SpaceOf(b.work); err != nil || ctx.Err() != nil || space.Free>>30 < int64(b.freeGiB) {
				break
			}
			unchecked = 0
		}

		m.Topic, m.Payload = b.stream.Message(m.Payload[:0], seq+1)
		err = p.PublishFunc(ctx, m, done)
		bytes += uint64(len(m.Payload))
		unchecked = unchecked + len(m.Topic) + len(m.Payload)
	}

	err = errors.Join(err, p.Close(ctx))
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return seq, bytes, err
}
