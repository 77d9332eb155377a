package subscription

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/raftfsm"
	"chorale/segments"
)

// BenchmarkLoad reads random orders of five small events each, which are interleaved in files.
func BenchmarkLoad(b *testing.B) {
	const orders, openOrders, events = 100_000, 1000, 5
	f := newFollowerOf(b, segments.Options{FS: disk.OS(b.TempDir()), CacheBytes: 256 << 20, AfterFunc: time.AfterFunc})
	history := f.source.History
	history.SetTarget(16 << 20)

	names := make([]string, orders)
	for i := range orders / openOrders * events {
		var batch message.Builder
		for k := range openOrders {
			order := i/events*openOrders + k
			names[order] = fmt.Sprint("shop/orders/", order)
			payload := fmt.Appendf(nil, `{"order":%d,"status":"accepted","reference":"%016x"}`, order, rand.Uint64())
			batch.Add(0, message.Entry{Topic: names[order], Draft: message.Draft{Payload: payload}})
		}
		f.commit(raftfsm.EncodePublish(f.clock, [][]byte{batch.Encode(nil, message.ProducerID{})}))
		if i == orders/openOrders*events-1 {
			must.OK(b, history.Cut())
		}
		if must.Get(history.BuildOne()) {
			f.commit(raftfsm.Encode(segments.Edit{Add: history.Proposals()}))
		}
	}
	history.NewIndexWarmer().Warm(history.End(), func() error { return nil })

	buffer := make([]byte, 0, 64<<10)
	b.ReportAllocs()
	for b.Loop() {
		name := names[rand.IntN(orders)]
		reader := must.Get(f.ReadTopic(name, 0, f.state.LastSeqOf(name), segments.Owner{Impatient: true}, time.Time{}))
		for !reader.Done() {
			must.Get(reader.Next(b.Context(), buffer, cap(buffer)))
		}
		reader.Close()
	}
}
