package tip

import (
	"testing"
	"testing/synctest"

	"chorale/message"
	"chorale/topic"
)

// TestWatcher publishes one message at a time, and checks which of them wake a watcher.
func TestWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, tip := topic.NewTable(), New(1<<20)
		filters, err := topic.ParseFilters("app/a/**", "app/late/**")
		if err != nil {
			t.Fatal(err)
		}
		w := tip.Watch(topic.NewSelection(table, filters))
		woken := make(chan error, 1)
		sleep := func() {
			head := tip.Head()
			go func() { woken <- w.Wait(t.Context(), head) }()
			synctest.Wait()
		}
		sleep()
		for i, c := range []struct {
			topic string
			wakes bool
		}{
			{"app/a/1", true},
			{"app/b/1", true}, // a new partition wakes everyone
			{"app/b/1", false},
			{"app/b/2", false},
			{"app/a/2", true},
			{"app/late/1", true},
			{"app/b/1", false},
			{"app/late/1", true},
		} {
			id, _ := table.Intern([]byte(c.topic))
			tip.Append(table.Partition(id), message.NewRecord(message.Draft{}, id, tip.Head()+1, 0, 1))
			tip.Publish()
			synctest.Wait()
			if got := len(woken) > 0; got != c.wakes {
				t.Fatalf("message %d, to %s: woken is %v, want %v", i+1, c.topic, got, c.wakes)
			}
			if c.wakes {
				<-woken
				sleep()
			}
		}
		other, _ := table.Lookup("app/b/1")
		for position := tip.Head(); len(woken) == 0; synctest.Wait() {
			tip.Append(table.Partition(other), message.NewRecord(message.Draft{Payload: make([]byte, 1000)}, other, tip.Head()+1, 0, 1))
			if tip.Publish(); tip.First() > position {
				t.Fatal("the watcher slept until its position was evicted")
			}
		}
		<-woken
		sleep()
		tip.Reset(10_000) // a snapshot can contain messages of any topic
		if err := <-woken; err != nil {
			t.Error(err)
		}
		if w.Close(); len(tip.watchers.of) > 0 {
			t.Errorf("a closed watcher is still registered: %v", tip.watchers.of)
		}
	})
}
