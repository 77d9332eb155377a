package browsertest

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
)

// TestPictures takes the pictures in docs/img, after a minute of ordinary traffic. Run it on an idle machine:
//
//	make suite NAME=console ARGS='-run Pictures -pictures ../../../../docs/img'
//
// TestConsumers takes the picture of a group if it gets the same flag. split.png is the page of
// "chorale split --article", taken with "chromium --headless --hide-scrollbars --window-size=1200,848 --screenshot".
func TestPictures(t *testing.T) {
	if *pictures == "" {
		t.Skip("needs -pictures")
	}
	c := startCluster(t, "--tip-size", "16MiB", "--segment-size", "256KiB", "--store-size", "512KiB")
	c.Stop() // the charts forget the import
	must.OK(t, c.Start(t.Context()))
	v := visit{startBrowser(t, "https://"+c.Nodes[0].HTTP+"/"), c, c.token(t, "ops", admin.Rights{Admin: []string{"**"}})}
	for i, reader := range [][2]string{
		{"billing", "shop/orders/**"}, {"search", "shop/**"}, {"shipping", "shop/orders/paid"},
	} {
		s := c.subscribeAs(t, c.Nodes[i], c.token(t, reader[0], admin.Rights{Subscribe: []string{"**"}}), reader[1])
		go func() {
			for range s.Messages(t.Context()) {
			}
		}()
	}
	go c.runShop(t.Context())

	v.open("cluster")
	v.signIn(v.operator)
	v.see("#caller", "ops")
	wait.Until(t.Context(), 5*time.Second, func() bool {
		return v.MustEval(`async () => (await (await fetch("v1/cluster?seconds=100")).json()).nodes[0].samples.length > 12`).
			Bool()
	})
	v.open("cluster")
	v.see(".problems", "All is well")
	v.setView(1400, "light")
	must.OK(t, os.WriteFile(filepath.Join(*pictures, "console-cluster.png"), v.MustScreenshotFullPage(), 0o644))

	v.open("topics", "limit", "3")
	v.see("main", "Slide back...Map")
	must.OK(t, os.WriteFile(filepath.Join(*pictures, "console-topics.png"), v.MustScreenshotFullPage(), 0o644))

	v.open("layout")
	v.see("main", "Tier 1...Worst ratio")
	must.OK(t, os.WriteFile(filepath.Join(*pictures, "console-layout.png"), v.MustScreenshotFullPage(), 0o644))

	v.open("recovery", "filter", "npm-cli/**")
	v.see("main", "Recent messages")
	v.setView(1400, "dark")
	must.OK(t, os.WriteFile(filepath.Join(*pictures, "console-recovery.png"), v.MustScreenshotFullPage(), 0o644))
}

// runShop publishes about 1,000 messages per second, in waves, until ctx ends.
func (c *cluster) runShop(ctx context.Context) {
	topics := []string{"shop/orders/created", "shop/views", "shop/orders/paid", "shop/views", "shop/stock"}
	for n, start, tick := 0, time.Now(), time.Tick(10*time.Millisecond); wait.For(ctx, tick); {
		for range int(10 + 4*math.Sin(time.Since(start).Seconds()/8)) {
			n++
			c.publisher.Publish(ctx, client.Message{Topic: topics[n%len(topics)], Payload: fmt.Appendf(nil, `{"id":%d}`, n)})
		}
	}
}
