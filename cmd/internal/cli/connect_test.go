package cli

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/client"

	"google.golang.org/grpc"
)

// TestFrozenNode: a command says that it waits, and gives up in the end.
func TestFrozenNode(t *testing.T) {
	frozen := grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
		conn, node := net.Pipe()
		go io.Copy(io.Discard, node)
		return conn, nil
	})

	for want, flag := range map[time.Duration]*time.Duration{time.Minute: nil, 7 * time.Second: new(7 * time.Second)} {
		synctest.Test(t, func(t *testing.T) {
			var errs strings.Builder
			n := Connection{Addrs: []string{"frozen:1"}, Timeout: flag, errs: func() io.Writer { return &errs }}
			c, err := client.Dial(n.Addrs, client.Options{DialOptions: []grpc.DialOption{frozen}})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()

			begin := time.Now()
			if err := n.awaitNode(t.Context(), c); !errors.Is(err, client.ErrUnavailable) || time.Since(begin) != want {
				t.Errorf("got %v after %v, want ErrUnavailable after %v", err, time.Since(begin), want)
			}
			if !strings.Contains(errs.String(), "waiting") {
				t.Errorf("it printed %q", errs.String())
			}
		})
	}
}
