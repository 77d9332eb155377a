package node_test

import (
	"context"
	"net"
	"testing"
	"time"

	"chorale/internal/wait"
)

// TestSlowOriginal checks that a copy stops without having led, although the original answers only after
// the copy has started.
func TestSlowOriginal(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.Raft = freeAddresses(t, 1)[0]
	_, stop := boot(t, c)
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	original, err := net.Listen("tcp", c.Raft)
	if err != nil {
		t.Fatal(err)
	}
	defer original.Close()
	log := &testLog{t: t}
	go func() {
		if conn, err := original.Accept(); err == nil {
			defer conn.Close()
			// A node that isn't passive leads by then. The copy waits only 2 s for the answer, however slowly it starts.
			chance, cancel := context.WithTimeout(t.Context(), 1200*time.Millisecond)
			defer cancel()
			wait.Until(chance, time.Millisecond, func() bool { return log.says("leading") })
			_, _ = conn.Write([]byte(`{"Run": 1}`)) // the copy keeps running if this fails
			<-t.Context().Done()
		}
	}()
	c.Raft = "127.0.0.1:0"
	c.LogOutput = log
	c.LogLevel = "info"
	wants(t, refused(t, c), "another process is running as this node")
	if log.says("leading") {
		t.Error("the copy has led")
	}
}
