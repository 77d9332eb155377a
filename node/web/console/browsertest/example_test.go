package browsertest

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"chorale/client"
	"chorale/internal/must"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// TestExamplePage opens docs/examples/page, and kills the node that it reads from.
func TestExamplePage(t *testing.T) {
	if *binary == "" {
		t.Skip("run make suite NAME=console")
	}
	site := httptest.NewUnstartedServer(nil)
	t.Cleanup(site.Close)
	flags := []string{"--election-timeout", "2s", "--http-origins", "http://" + site.Listener.Addr().String()}
	c := &cluster{Cluster: procstest.Start(t, procstest.Options{Binary: *binary, Flags: flags})}
	page, err := os.ReadFile("../../../../docs/examples/page/index.html")
	must.OK(t, err)
	addresses := strings.NewReplacer(
		"localhost:7071", c.Nodes[0].HTTP, "localhost:7081", c.Nodes[1].HTTP, "localhost:7091", c.Nodes[2].HTTP)
	site.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, addresses.Replace(string(page)))
	})
	site.Start()
	c.client, err = procs.Dial(c.Nodes...)
	must.OK(t, err)
	t.Cleanup(func() { c.client.Close() })
	c.publisher, err = c.client.Publisher(client.PublisherOptions{})
	must.OK(t, err)

	c.publish(t, "sensors/hall", "old")
	c.publish(t, "sensors/hall", "21")
	c.publish(t, "sensors/roof", markup)
	b := startBrowser(t, "http://127.0.0.1:")
	b.step(t, "latest", func(*testing.T) {
		b.MustNavigate(site.URL)
		b.see("[role=status]", "Live")
		b.see("tbody", "sensors/hall 21 1 sensors/roof "+markup+" 1")
		b.audit("example")
	})
	b.step(t, "resume", func(t *testing.T) {
		must.OK(t, c.Nodes[0].Kill())
		c.publish(t, "sensors/hall", "22")
		c.publish(t, "sensors/hall", "23")
		c.publish(t, "sensors/cellar", "9")
		b.see("tbody", "sensors/hall 23 3 sensors/roof "+markup+" 1 sensors/cellar 9 1")
		b.see("[role=status]", "Live")
	})
}
