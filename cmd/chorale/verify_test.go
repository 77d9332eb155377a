package main

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"

	"chorale/api"
	"chorale/cmd/internal/cli"

	"google.golang.org/grpc"
)

func check(name string, first, last uint64) *api.FileCheck {
	return &api.FileCheck{Name: name, Hash: []byte(name), FirstSeq: first, LastSeq: last}
}

// TestCompareFiles: a node that is behind, has deleted old files, or didn't answer has no differences.
func TestCompareFiles(t *testing.T) {
	a := check("a", 1, 10)
	b := check("b", 11, 20)
	c := check("c", 21, 30)
	missing := check("b", 11, 20)
	bad := check("b", 11, 20)
	other := check("b", 11, 20)
	missing.State = api.FileCheck_MISSING
	bad.State, bad.Why = api.FileCheck_BAD, "hash"
	other.Hash = []byte("x")
	whole := nodeFiles{id: "n1", oldest: 1, end: 30, files: []*api.FileCheck{a, b, c}}
	for want, n := range map[string]nodeFiles{
		"":                        {id: "n2", oldest: 1, end: 30, files: []*api.FileCheck{a, b, c}},
		" ":                       {id: "n2", oldest: 1, end: 10, files: []*api.FileCheck{a}},
		"  ":                      {id: "n2", oldest: 11, end: 30, files: []*api.FileCheck{b, c}},
		"   ":                     {NodeStatus: cli.NodeStatus{Err: errors.New("down")}},
		"n2 b missing":            {id: "n2", oldest: 1, end: 30, files: []*api.FileCheck{a, missing, c}},
		"n2 b damaged:":           {id: "n2", oldest: 1, end: 30, files: []*api.FileCheck{a, bad, c}},
		"n2 b has hash 78":        {id: "n2", oldest: 1, end: 30, files: []*api.FileCheck{a, other, c}},
		"n2 b in different files": {id: "n2", oldest: 1, end: 30, files: []*api.FileCheck{a, c}},
	} {
		got := compareFiles([]nodeFiles{whole, n})
		if strings.TrimSpace(want) == "" {
			if len(got) > 0 {
				t.Errorf("%+v: %v", n, got)
			}
			continue
		}
		if len(got) != 1 || !strings.HasPrefix(got[0].Node+" "+got[0].File+" "+got[0].Reason, want) {
			t.Errorf("%v, want %q", got, want)
		}
	}
}

// TestUnreadColdFile: a deep check passes over a cold file that the node can't find.
func TestUnreadColdFile(t *testing.T) {
	for _, verified := range []bool{false, true} {
		n := nodeFiles{files: []*api.FileCheck{check("a", 1, 10), {State: api.FileCheck_COLD, Verified: verified}}}
		if err := n.checkColdRead(); (err == nil) != verified {
			t.Errorf("verified is %t: got %v", verified, err)
		}
	}
}

func TestMemberWithoutAddress(t *testing.T) {
	members := []*api.MemberStatus{{NodeId: "a"}, {NodeId: "b", ApiAddress: "b:1"}, {NodeId: "c"}, {NodeId: "d"}}
	got := withUnasked([]cli.NodeStatus{
		{Address: "b:1", Err: errors.New("down")}, {Status: &api.GetStatusResponse{NodeId: "a", Members: members}},
	})
	if len(got) != 4 || got[2].Status.NodeId != "c" || got[2].Err == nil {
		t.Errorf("got %v, want errors for c and d", got)
	}
}

// shakyNode answers shallow checks without a difference. A deep check finds a missing file, or fails with deepErr.
type shakyNode struct {
	api.UnimplementedStreamServer
	api.UnimplementedAdminServer
	id      string
	deepErr error
}

func (n *shakyNode) GetStatus(context.Context, *api.GetStatusRequest) (*api.GetStatusResponse, error) {
	return &api.GetStatusResponse{NodeId: n.id, ClusterId: "c"}, nil
}

func (n *shakyNode) VerifyFiles(_ context.Context, q *api.VerifyFilesRequest) (*api.VerifyFilesResponse, error) {
	if q.Deep {
		return &api.VerifyFilesResponse{Files: []*api.FileCheck{{Name: "a", State: api.FileCheck_MISSING}}}, n.deepErr
	}
	return &api.VerifyFilesResponse{}, nil
}

// TestFailedDeepCheck: the failure still counts after another node has caused a retry.
func TestFailedDeepCheck(t *testing.T) {
	var addresses []string
	for _, n := range []*shakyNode{{id: "a"}, {id: "b", deepErr: errors.New("cut")}} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		s := grpc.NewServer(api.ServerOptions()...)
		api.RegisterStreamServer(s, n)
		api.RegisterAdminServer(s, n)
		go s.Serve(l)
		t.Cleanup(s.Stop)
		addresses = append(addresses, l.Addr().String())
	}
	var out strings.Builder
	cmd := newVerifyCmd()
	cmd.SetOut(&out)
	cmd.SetErr(&out)
	cmd.SetArgs([]string{"--deep", "--addr", strings.Join(addresses, ",")})
	if cmd.ExecuteContext(t.Context()) == nil {
		t.Errorf("no error:\n%s", &out)
	}
}

// TestDeepCheckWaitsForLargeFiles: a node needs 256 s to read 16 GiB, and answers only then.
func TestDeepCheckWaitsForLargeFiles(t *testing.T) {
	small := pageTimeout(nil)
	large := pageTimeout([]*api.FileCheck{{Bytes: 1}, {Bytes: 16 << 30}, {Bytes: 1}})
	if small.Seconds() != 10 || large.Seconds() < 2*256 {
		t.Errorf("the timeout is %v without files, and %v with a large one", small, large)
	}
}
