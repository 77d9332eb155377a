package offload

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments"
	"chorale/segments/objects/cold"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const cluster = "0123456789abcdef0123456789abcdef"

// fixture is the history of one node, with five segments.
type fixture struct {
	t      *testing.T
	disk   *disk.Mem
	topics *topic.Table
	log    *segments.History
	files  []segments.FileMeta
}

func inBubble(t *testing.T, f func(t *testing.T, w *fixture)) {
	synctest.Test(t, func(t *testing.T) { f(t, newFixture(t, nil)) })
}

func newFixture(t *testing.T, remote segments.Cold) *fixture {
	const perSegment = 10
	w := &fixture{t: t, disk: disk.NewMem(1), topics: topic.NewTable()}
	w.log = must.Get(segments.Open(segments.Options{
		FS: w.disk.Mount(), Dir: "segments", Topics: w.topics, MaxSealed: 2, Cold: remote, Go: func(f func()) { go f() },
	}))

	last := make(map[uint32]uint64)
	for i := range 5 * perSegment {
		id, _ := w.topics.Intern(fmt.Appendf(nil, "a/b/t%d", i%5))
		r := message.NewRecord(message.Draft{Payload: []byte("payload")}, id, uint64(i+1), last[id], int64(i))
		last[id] = r.Seq()
		w.log.Append(r)
		w.log.Publish()

		if i%perSegment == perSegment-1 {
			w.must(w.log.Cut())
			w.build()
			w.install(segments.Edit{Add: w.log.Proposals()})
		}
	}
	w.files = w.log.Manifest().Files
	return w
}

func (w *fixture) offloader(client *cold.Client) *Offloader {
	return New(Options{
		Client:    client,
		ListEvery: time.Hour,
		Cluster:   func() string { return cluster },
		Node:      "n1",
		Site:      "here",
		Sites:     func() map[string]string { return map[string]string{"n1": "here"} },
		Clock:     func() (int64, int64) { return 1, 1 },
		History:   w.log,
		Log:       hclog.NewNullLogger(),
	})
}

func (w *fixture) must(err error) {
	w.t.Helper()
	must.OK(w.t, err)
}

func (w *fixture) build() {
	for more := true; more; {
		var err error
		more, err = w.log.BuildOne()
		w.must(err)
	}
}

func (w *fixture) install(e segments.Edit) {
	refused, mismatch := w.log.Install(e)
	w.must(errors.Join(refused, mismatch))
}

// compact replaces some files by two stores.
func (w *fixture) compact(of []segments.FileMeta) {
	e := segments.Edit{Job: 1}
	for _, m := range of {
		e.Remove = append(e.Remove, m.Hash)
	}
	var err error
	e.Add, err = w.log.Merge(segments.MergeOptions{
		Inputs: of, TrimPoint: func(uint32, string) uint64 { return 0 }, Pace: func(int64) error { return nil },
		Cuts: []string{"a/b/t2"},
	})
	w.must(err)
	w.install(e)
}
