//go:build !race

package mqtt

import (
	"fmt"
	"runtime"
	"testing"

	"chorale/node/mqtt/packet"
)

// TestCostlySubscribe sends more filters than a session can have. It measures the whole process, so it
// must not be parallel.
func TestCostlySubscribe(t *testing.T) {
	const filters, bytesPerFilter = 4000, 8 << 10
	runAlone(t, solo, func(r *rig) {
		for _, connect := range []packet.Connect{clean("clean"), lasting("lasting", 60)} {
			c := r.connect(connect)
			p := &packet.Subscribe{ID: 1}
			for i := range filters {
				p.Subscriptions = append(p.Subscriptions, packet.Subscription{
					Filter: fmt.Sprint("a/", i, "/+"), RetainHandling: packet.SendNoRetained,
				})
			}

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			c.send(p)
			next[*packet.Suback](c)
			runtime.ReadMemStats(&after)

			if got := (after.TotalAlloc - before.TotalAlloc) / filters; got > bytesPerFilter {
				t.Errorf("%s: %d bytes for each filter", connect.ClientID, got)
			}
		}
	})
}
