package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// set returns n nodes that accept connections, except for the silent ones, which never answer.
func set(t *testing.T, n int, silent ...string) *nodes {
	var addresses []string
	for i := range n {
		addresses = append(addresses, fmt.Sprintf("passthrough:///n%d", i))
	}
	listener := newCluster(t, 1).nodes[0].listener
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		if slices.Contains(silent, address) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return listener.DialContext(ctx)
	}
	return dialWith(t, dial, Options{Nodes: GivenOnly}, addresses...).nodes
}

func next(t *testing.T, s *nodes) *node {
	t.Helper()
	n, err := s.next(context.Background(), new(route))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// TestHostIsResolvedWhenDialing checks that the dialer gets the name of a node, rather than an address
// that may be out of date.
func TestHostIsResolvedWhenDialing(t *testing.T) {
	dialer := grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		return nil, errors.New("dialed " + address)
	})
	c, err := Dial([]string{"localhost:1"}, Options{DialOptions: []grpc.DialOption{dialer}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := statusOf(c, "localhost:1"); err == nil || !strings.Contains(err.Error(), "dialed localhost:1") {
		t.Errorf("got %v, want the name", err)
	}
}

func TestFailedNodesRestLongerEachTimeAndOthersComeFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := set(t, 2)
		bad := next(t, s)
		s.failed(bad, new(nodeError))
		begin := time.Now()
		good := next(t, s)
		if good == bad || next(t, s) != good || next(t, s) != good || time.Since(begin) > 0 {
			t.Fatal("a resting node had a turn, or was waited for")
		}
		s.worked(bad)
		rest := backoffMin
		for range 8 {
			s.failed(good, new(nodeError))
			s.failed(bad, new(nodeError))
			begin := time.Now()
			next(t, s)
			if d := time.Since(begin); d < rest*3/4 || d > rest*5/4 {
				t.Fatalf("it rested for %v, want about %v", d, rest)
			}
			time.Sleep(2 * backoffMax)
			rest = min(2*rest, backoffMax)
		}
	})
}

func TestNextEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := set(t, 1)
		for range 9 {
			s.failed(next(t, s), new(nodeError))
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		if n, err := s.next(ctx, new(route)); err != context.DeadlineExceeded {
			t.Fatal(n, err)
		}
	})
}

func TestSilentNodesArePassedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := set(t, 3, "n0", "n1")
		begin := time.Now()
		for range 5 {
			if n := next(t, s); n != s.list[2] {
				t.Fatalf("it is the turn of %s, which is silent", n.address)
			}
		}
		if d := time.Since(begin); d > 3*connectGrace {
			t.Fatalf("the one that answers was found after %v", d)
		}
	})
}

func TestWhereAllAreSilentOneIsGiven(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := set(t, 2, "n0", "n1")
		begin := time.Now()
		if n, err := s.next(ctx, new(route)); n == nil || err != errSilent || time.Since(begin) > pendingEvery {
			t.Fatalf("got %v after %v", err, time.Since(begin))
		}
	})
}

func TestNextEndsWhileNobodyConnects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := set(t, 2, "n0", "n1")
		ctx, cancel := context.WithTimeout(context.Background(), connectGrace/2)
		defer cancel()
		if n, err := s.next(ctx, new(route)); err != context.DeadlineExceeded {
			t.Fatal(n, err)
		}
	})
}

// TestText: errors don't repeat what gRPC and other nodes put around the reason.
func TestText(t *testing.T) {
	dial := `connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: connect: connection refused"`
	for want, err := range map[string]error{
		"no answer in time": errors.New("no answer in time"),
		"dial tcp 127.0.0.1:1: connect: connection refused": status.Error(codes.Unavailable, dial),
		`connection error: desc = "error reading server preface: EOF"`: status.Error(codes.Unavailable,
			`connection error: desc = "error reading server preface: EOF"`),
		`connection error: desc = "cut`: status.Error(codes.Unavailable,
			`connection error: desc = "cut`),
		"this node does not lead": status.Error(codes.Unavailable,
			"unavailable: unavailable: this node does not lead"),
		`invalid topic "a//b": an empty level`: status.Error(codes.InvalidArgument,
			`invalid: invalid topic "a//b": an empty level`),
		"the connection broke": errors.New(
			"outcome unknown: unavailable: the connection broke"),
		"file 7: checksum (DataLoss)": status.Error(codes.DataLoss, "file 7: checksum"),
		"unknown method Explain for service X (Unimplemented)": status.Error(codes.Unimplemented,
			"unknown method Explain for service X"),
	} {
		if got := (&node{}).failure(err).text; got != want {
			t.Errorf("%v: got %q, want %q", err, got, want)
		}
		if got := (&node{}).failure(fmt.Errorf("wrapped: %w", errors.New("plain"))).text; got != "wrapped: plain" {
			t.Errorf("got %q", got)
		}
	}
}
