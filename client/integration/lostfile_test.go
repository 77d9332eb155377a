package integration

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node"
	"chorale/node/choraletest"
)

func lastError[T any](all iter.Seq2[T, error]) (err error) {
	for _, err = range all {
	}
	return err
}

// TestSingleNodeWithADamagedFile checks that no kind of read waits for a repair that can't come.
func TestSingleNodeWithADamagedFile(t *testing.T) {
	var dir string
	s := newShop(t, choraletest.Configure(func(c *node.Config) {
		dir = filepath.Join(c.Dir, "segments")
		c.SegmentBytes, c.TipBytes, c.Compact = 64<<10, 1<<20, false
	}))
	begin := time.Now()
	must.Get(s.c.Append(s.ctx, "orders/old", 0, client.Message{Payload: []byte("old")}))
	for i := range 50 { // more than the tip holds
		must.Get(s.c.Append(s.ctx, fmt.Sprint("other/", i), 0, client.Message{Payload: make([]byte, 60_000)}))
	}

	var files []string
	wait.Until(s.ctx, 10*time.Millisecond, func() bool {
		files = must.Get(filepath.Glob(filepath.Join(dir, "*.seg")))
		return len(files) > 20
	})
	s.must(os.WriteFile(files[0], make([]byte, len(must.Get(os.ReadFile(files[0])))), 0o600))

	old := []string{"orders/**"}
	subscribe := func(from client.Start) error {
		sub, err := s.c.Subscribe(s.ctx, client.SubscribeOptions{Filters: old, From: from})
		if err != nil {
			return err
		}
		defer sub.Close()
		_, err = sub.Next(s.ctx)
		return err
	}
	errorOf := func(_ any, err error) error { return err }
	fail := func(context.Context, client.Input) ([]client.Message, error) { return nil, errors.New("delivered") }

	for name, err := range map[string]error{
		"first":    subscribe(client.First()),
		"latest":   subscribe(client.Latest()),
		"last":     subscribe(client.Last(1)),
		"time":     subscribe(client.FromTime(begin)),
		"get":      errorOf(s.c.Get(s.ctx, "orders/old", client.GetOptions{})),
		"get at":   errorOf(s.c.Get(s.ctx, "orders/old", client.GetOptions{At: client.AtSeq(2)})),
		"load":     errorOf(s.c.Load(s.ctx, "orders/old", client.LoadOptions{})),
		"backward": lastError(s.c.Backward(s.ctx, client.BackwardOptions{Filters: old})),
		"diff":     lastError(s.c.Diff(s.ctx, client.DiffOptions{Filters: old, Since: client.AtSeq(0)})),
		"group":    s.c.Consume(s.ctx, billing(4), fail),
	} {
		if !errors.Is(err, client.ErrRefused) || !strings.Contains(err.Error(), filepath.Base(files[0])) ||
			!strings.Contains(err.Error(), "of a backup") {
			t.Errorf("%s: got %v", name, err)
		}
	}

	must.Get(s.c.Get(s.ctx, "other/10", client.GetOptions{}))
	status := must.Get(api.NewStreamClient(s.c.Conn()).GetStatus(s.ctx, &api.GetStatusRequest{}))
	text := fmt.Sprint(status.Problems)
	if !strings.Contains(text, "of a backup") || strings.Contains(text, "copies files") {
		t.Errorf("the problems are %s", text)
	}
}
