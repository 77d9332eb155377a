package traffic

import (
	"context"
	"fmt"
	"time"

	"chorale/client"
	"chorale/jepsen/history"
)

// A loader gives each call a deadline, as a request handler does. Such a call can end before the client has given up
// on a silent node, so the client must remember the silence for its next call. A loader only measures its pauses.

// loaderDeadlines has one deadline that ends before a client notices a silent node, and one that ends after it.
var loaderDeadlines = []time.Duration{500 * time.Millisecond, 3 * time.Second}

// startLoaders starts as many loaders per deadline as there are nodes. Each picks its node at random.
func (t *Traffic) startLoaders(ctx context.Context) {
	for range t.known() {
		for _, deadline := range loaderDeadlines {
			id := t.newID()
			t.run(&t.sending, func() error { return t.load(ctx, id, deadline) })
		}
	}
}

// load loads a topic until ctx ends. A pause lasts from the start of a call until it or a later one succeeds.
func (t *Traffic) load(ctx context.Context, id int, deadline time.Duration) error {
	c, err := t.rec.goLibrary.dialer.dial(apiAddresses(t.known()), giveUpAfter)
	if err != nil {
		return err
	}
	defer c.Close()

	succeeds := func() bool {
		ctx, cancel := context.WithTimeout(ctx, deadline)
		defer cancel()
		_, err := c.Load(ctx, t.rec.root+"/empty", client.LoadOptions{})
		return err == nil
	}

	name := fmt.Sprintf("loader %d, with a deadline of %v", id, deadline)
	for rng := t.rand(id); think(ctx, rng); {
		from := t.rec.Now()
		for !succeeds() && think(ctx, rng) {
		}
		t.rec.Pause(history.Pause{Client: name, From: from, To: t.rec.Now()})
	}
	return nil
}
