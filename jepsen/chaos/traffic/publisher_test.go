package traffic

import (
	"context"
	"errors"
	"testing"

	"chorale/client"
	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

// TestUnsentAtomicBatchHasFailed stops the traffic just before a publish. If its outcome were unknown, the judge
// couldn't tell the atomic batch from one that retention has deleted.
func TestUnsentAtomicBatchHasFailed(t *testing.T) {
	libraries := map[string]library{"Go": goLibrary{Dialer{}}}
	if python, err := InstallPython(t.TempDir()); err == nil {
		libraries["Python"] = &pythonLibrary{python: python, module: blockingModule}
	} else if !errors.Is(err, ErrNoPython) {
		t.Fatal(err)
	}
	down := new(procs.Node)
	down.API, down.HTTP = "127.0.0.1:1", "127.0.0.1:1"
	stopped, stop := context.WithCancel(t.Context())
	stop()
	for name, l := range libraries {
		r := NewRecord(OwnRoot, Dialer{})
		p, err := r.newPublisher(l, 1, 0, []*procs.Node{down})
		if err != nil {
			t.Fatal(err)
		}
		if a := <-p.Publish(stopped, p.Draw()); a.Result != history.Failed || len(r.Errors()) > 0 {
			t.Errorf("%s: got %+v, and the errors %v", name, a, r.Errors())
		}
		p.abort()
	}
}

// stoppingLibrary is its own producer. It loses all answers until its first close, which stops the traffic.
type stoppingLibrary struct {
	goLibrary
	producer
	stop   context.CancelFunc
	closed bool
}

func (l *stoppingLibrary) newProducer([]*procs.Node, producerOptions) (producer, error) {
	return l, nil
}

func (l *stoppingLibrary) close() {
	l.closed = true
	l.stop()
}

func (l *stoppingLibrary) publish(ctx context.Context, _ []client.Message) func() (client.Ack, error) {
	err := ctx.Err()
	if !l.closed {
		err = client.ErrUncertain
	}
	return func() (client.Ack, error) { return client.Ack{Seq: 1}, err }
}

// TestStopDuringRestart checks that each atomic batch gets an answer if the traffic stops while a publisher restarts.
func TestStopDuringRestart(t *testing.T) {
	sending, stop := context.WithCancel(t.Context())
	defer stop()
	r := NewRecord(OwnRoot, Dialer{})
	p, err := r.newPublisher(&stoppingLibrary{stop: stop}, 1, 0, nil)
	if err != nil {
		t.Fatal(err)
	}

	p.crash.Notify()
	if err := p.run(sending, t.Context(), 1000); err != nil {
		t.Fatal(err)
	}
	p.Wait()

	acknowledged := map[int]bool{}
	for _, a := range r.History().Attempts {
		if a.Acknowledged() {
			acknowledged[a.AtomicBatch] = true
		}
	}
	if atomicBatches := len(r.History().AtomicBatches); atomicBatches == 0 || len(acknowledged) != atomicBatches {
		t.Errorf("%d of %d atomic batches were acknowledged", len(acknowledged), atomicBatches)
	}
}
