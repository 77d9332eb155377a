package traffic

import (
	"context"
	"errors"
	"testing"

	"chorale/jepsen/history"
	"chorale/jepsen/procs"
)

// TestUnsentUnitHasFailed stops the traffic just before a publish. If its outcome were unknown, the judge couldn't tell
// the unit from one that retention has deleted.
func TestUnsentUnitHasFailed(t *testing.T) {
	libraries := map[string]library{"Go": goLibrary{DialPlain}}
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
		r := NewRecord(OwnRoot, DialPlain)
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
