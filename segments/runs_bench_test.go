package segments

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/format"
	"chorale/segments/scan"
)

const (
	layerPartitions = 100
	layerStores     = 64
	layerBytes      = 192 << 20
)

// benchRun is a sorted run of 192 MiB of messages of about 200 bytes of text over 100
// partitions of 10 topics, all interleaved; a store takes one or two partitions.
func benchRun(b *testing.B, cacheBytes int64) *stream {
	s := newStream(b, disk.OS(b.TempDir()))
	s.log.SetTarget(64 << 20)
	s.log.scanner.Cache = scan.NewCache(cacheBytes)
	rng := rand.New(rand.NewPCG(1, 1))
	words := make([]string, 2000)
	for i := range words {
		words[i] = fmt.Sprintf("%x ", rng.Uint32N(1<<uint(4+i%24)))
	}
	var payload []byte
	last := map[uint32]uint64{}
	for seq, size := uint64(1), int64(0); size < layerBytes; seq++ {
		p := rng.IntN(layerPartitions)
		id, _ := s.table.Intern(fmt.Appendf(nil, "p%d/x/t%d", p, rng.IntN(10)))
		payload = payload[:0]
		for len(payload) < 160 {
			payload = append(payload, words[min(rng.IntN(2000), rng.IntN(2000))]...)
		}
		r := message.NewRecord(message.Draft{Payload: payload}, id, seq, last[id], int64(seq/100))
		last[id] = seq
		s.log.Append(r)
		size += int64(message.Stride(len(r)))
		if seq%100 == 0 {
			s.log.Publish()
			must.OK(b, s.log.CutIfFull())
		}
	}
	s.log.Publish()
	must.OK(b, s.log.Cut())
	s.build(b)
	s.compact(b, 0, len(s.log.Manifest().Ranges()), s.cuts(layerStores))
	_, err := s.log.BuildOne()
	must.OK(b, err)
	return s
}

// BenchmarkRun reads a subtree of 1 % and everything, with nothing in the cache.
func BenchmarkRun(b *testing.B) {
	s := benchRun(b, 1)
	b.Run("subtree", func(b *testing.B) { perCPU(b, func() { benchRead(b, s, "p7/**") }) })
	b.Run("filtered", func(b *testing.B) { perCPU(b, func() { benchFilter(b, s, "p7/**") }) })
	b.Run("all", func(b *testing.B) { perCPU(b, func() { benchRead(b, s, "**") }) })
	b.Run("bare", func(b *testing.B) { perCPU(b, func() { benchBare(b, s) }) })
}

// perCPU reports CPU time per iteration, which depends less on other load than wall time.
func perCPU(b *testing.B, run func()) {
	before := cpuTime(b)
	run()
	b.ReportMetric(float64(cpuTime(b)-before)/float64(b.N)/1e6, "cpu-ms/op")
}

func cpuTime(b *testing.B) int64 {
	var u syscall.Rusage
	must.OK(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return u.Utime.Nano() + u.Stime.Nano()
}

// BenchmarkRunCached reads a subtree of 1 % that another reader has just read.
func BenchmarkRunCached(b *testing.B) {
	s := benchRun(b, 64<<20)
	benchRead(b, s, "p7/**")
}

// benchFilter reads everything and drops what is not wanted: what a subtree would cost
// without stores.
func benchFilter(b *testing.B, s *stream, list ...string) {
	all := topic.NewSelection(s.table, filters(b, "**"))
	sel := topic.NewSelection(s.table, filters(b, list...))
	buf := make([]byte, 0, 1<<20)
	messages := 0
	for b.Loop() {
		r := s.log.NewReader(all, 0)
		for at := uint64(0); at < s.log.End(); {
			out, p, err := r.Read(buf[:0], cap(buf))
			must.OK(b, err)
			at = p.Scanned
			for len(out) > 0 {
				rec, rest, err := message.Split(out)
				must.OK(b, err)
				if sel.Match(rec.Topic()) {
					messages++
				}
				out = rest
			}
		}
		r.Close()
	}
	b.ReportMetric(float64(messages)/b.Elapsed().Seconds(), "msg/s")
}

// benchBare only reads, checks and decompresses the files. That is a lower bound for reading everything.
func benchBare(b *testing.B, s *stream) {
	messages := uint64(0)
	stored := int64(0)
	raw := int64(0)
	buf := make([]byte, 0, 1<<20)
	for b.Loop() {
		for _, f := range s.log.view.Load().files {
			h, err := f.Acquire()
			must.OK(b, err)
			d, err := f.Directory(h)
			must.OK(b, err)
			blocks, err := f.Blocks(nil, h, d, 0, len(d.BlockPages))
			must.OK(b, err)
			parts := make([]format.Part, len(blocks))
			for i, x := range blocks {
				parts[i] = x.Part()
			}
			for len(parts) > 0 {
				n, size := format.Neighbours(parts)
				must.OK(b, f.ReadParts(h, parts[:n], buf[:size]))
				raw += bareDecompress(b, f.File, blocks[:n], buf[:size])
				stored += size
				blocks = blocks[n:]
				parts = parts[n:]
			}
			messages += f.Meta.Messages
			must.OK(b, f.Release())
		}
	}
	b.ReportMetric(float64(messages)/b.Elapsed().Seconds(), "msg/s")
	b.ReportMetric(float64(raw)/float64(stored), "raw/stored")
}

func bareDecompress(b *testing.B, f *format.File, blocks []format.Block, stored []byte) (n int64) {
	for _, x := range blocks {
		records, err := f.Decompress(nil, x, stored[:x.Stored])
		must.OK(b, err)
		n += int64(len(records))
		stored = stored[x.Stored:]
	}
	return n
}

// BenchmarkMerge: what a merge costs, by the share of blocks that it must decode.
func BenchmarkMerge(b *testing.B) {
	for _, stores := range []int{1, 8, 64} {
		b.Run(fmt.Sprintf("stores=%d", stores), func(b *testing.B) {
			s := newStream(b, disk.OS(b.TempDir()))
			s.log.SetTarget(4 << 20)
			rng := rand.New(rand.NewPCG(1, 1))
			for range 64 {
				s.entry(4000, func() (string, int) { s.fill = byte(rng.Uint32()); return fmt.Sprintf("p%d/x", rng.IntN(2000)), 64 })
				must.OK(b, s.log.CutIfFull())
			}
			s.build(b)
			b.SetBytes(s.log.Stats().Bytes)
			for b.Loop() {
				_, err := s.buildRun(s.log, s.log.Manifest().Ranges(), s.cuts(stores))
				must.OK(b, err)
				must.OK(b, s.log.DeleteUnneeded())
			}
		})
	}
}
