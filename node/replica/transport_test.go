package replica

import (
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// TestUnreadAnswers checks that Raft can send entries through a pipeline whose answers it no longer reads, and that closing
// the transport ends that.
func TestUnreadAnswers(t *testing.T) {
	for name, answer := range map[string]raft.AppendEntriesResponse{
		"newer term": {Term: 2, Success: true},
		"refusal":    {Term: 1},
	} {
		t.Run(name, func(t *testing.T) {
			listen := func() *raft.NetworkTransport {
				n, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Minute, io.Discard)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { _ = n.Close() })
				return n
			}
			leader, follower := listen(), listen()
			go func() {
				for {
					select {
					case q := <-follower.Consumer():
						q.Respond(&answer, nil)
					case <-t.Context().Done():
						return
					}
				}
			}()
			voice := newRaftTransport(leader)
			p, err := voice.AppendEntriesPipeline("follower", follower.LocalAddr())
			if err != nil {
				t.Fatal(err)
			}
			defer p.Close()
			sent := make(chan error)
			go func() {
				for err := error(nil); err == nil; {
					_, err = p.AppendEntries(&raft.AppendEntriesRequest{Term: 1}, new(raft.AppendEntriesResponse))
					sent <- err
				}
			}()
			next := func() error {
				select {
				case err := <-sent:
					return err
				case <-time.After(20 * time.Second):
					t.Fatal("sending entries hangs")
					return nil
				}
			}
			<-p.Consumer()
			for range maxUnread / 2 {
				if err := next(); err != nil {
					t.Fatal(err)
				}
			}
			if err := voice.Close(); err != nil {
				t.Error(err)
			}
			for next() == nil {
			}
		})
	}
}
