package admin

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"

	"chorale/api"
	"chorale/client"

	"google.golang.org/grpc"
)

// pager is a node with three files, each on its own page.
type pager struct {
	api.UnimplementedAdminServer
	ids [3]string // the node that each page names
}

func (p pager) VerifyFiles(_ context.Context, q *api.VerifyFilesRequest) (*api.VerifyFilesResponse, error) {
	seq := q.AfterSeq + 1
	files := []*api.FileCheck{{FirstSeq: seq}}
	return &api.VerifyFilesResponse{NodeId: p.ids[q.AfterSeq], Files: files, EndSeq: seq, More: seq < 3}, nil
}

func servePages(t *testing.T, p pager) *Admin {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	api.RegisterAdminServer(s, p)
	go s.Serve(l)
	t.Cleanup(s.Stop)
	c, err := client.Dial([]string{l.Addr().String()}, client.Options{Nodes: client.GivenOnly})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return New(c)
}

func TestVerifyFilesJoinsPages(t *testing.T) {
	report, err := servePages(t, pager{ids: [3]string{"a", "a", "a"}}).VerifyFiles(t.Context(), false)
	if err != nil {
		t.Fatal(err)
	}
	var seqs []uint64
	for _, f := range report.Files {
		seqs = append(seqs, f.FirstSeq)
	}
	if !slices.Equal(seqs, []uint64{1, 2, 3}) || report.EndSeq != 3 || report.More {
		t.Errorf("got %v", report)
	}
	mixed := servePages(t, pager{ids: [3]string{"a", "a", "b"}})
	if report, err := mixed.VerifyFiles(t.Context(), false); !errors.Is(err, client.ErrUnavailable) {
		t.Errorf("the pages of two nodes gave %v and %v", report, err)
	}
}
