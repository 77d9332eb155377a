package rpc

import (
	"context"
	"io"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/verify"
	"chorale/node/service/servicetest"

	"google.golang.org/grpc/status"
)

// TestCommitMirror makes the calls that the Go client makes only after failures, or never.
func TestCommitMirror(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	ctx := r.token(t.Context(), "a", &api.Rights{Publish: []string{"a/**"}, Admin: []string{"a/x"}})
	mirrors := api.NewMirrorsClient(r.conn)
	at := func(cluster string, seq uint64) string {
		return verify.Position{Cluster: cluster, Seq: seq, Filters: []string{"in/**"}}.String()
	}
	result := func(err error) string {
		if reason := api.Reason(err); reason == api.ReasonClaimLost || reason == api.ReasonPositionDiffers {
			return reason
		}
		return status.Code(err).String()
	}
	open := func(instance, replaces string) string {
		_, err := mirrors.OpenMirror(ctx, &api.OpenMirrorRequest{
			Name: "a/m", Filters: []string{"in/**"}, Position: at("far", 0), Instance: instance, Replaces: replaces,
		})
		return result(err)
	}
	commit := func(instance string, after uint64, position string, batch []byte) string {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		s := must(mirrors.CommitMirror(ctx))
		_ = s.Send(&api.CommitMirrorRequest{ // Recv returns the error
			Name: "a/m", Instance: instance, AfterSeq: after, Position: position, Batch: batch,
		})
		_, err := s.Recv()
		return result(err)
	}
	remove := func(instance string, seq uint64, part uint32, filter string) string {
		_, err := mirrors.DeleteCopies(ctx, &api.DeleteCopiesRequest{
			Name: "a/m", Instance: instance, Seq: seq, Part: part, Filter: filter, Via: "far",
		})
		return result(err)
	}
	two := servicetest.Batch("x", "a/x", "a/x")
	var numbered message.Builder
	numbered.Add(1, message.Entry{Topic: "a/x"})
	for _, step := range []struct{ what, got, want string }{
		{"no mirror", commit("i", 0, at("far", 5), two), "NotFound"},
		{"replacing a deleted mirror", open("i", "old"), "NotFound"},
		{"create", open("i", ""), "OK"},
		{"its retry", open("i", ""), "OK"},
		{"a commit", commit("i", 0, at("far", 5), two), "OK"},
		{"its retry", commit("i", 0, at("far", 5), two), "OK"},
		{"one commit is missing", commit("i", 7, at("far", 9), two), api.ReasonPositionDiffers},
		{"no position", commit("i", 5, "", two), "InvalidArgument"},
		{"the same position", commit("i", 5, at("far", 5), two), "InvalidArgument"},
		{"another source", commit("i", 5, at("other", 9), two), "InvalidArgument"},
		{"a foreign topic", commit("i", 5, at("far", 9), servicetest.Batch("x", "a/x", "b/x")), "PermissionDenied"},
		{"a register", commit("i", 5, at("far", 9), servicetest.Batch("x", "_registers/x")), "InvalidArgument"},
		{"a producer", commit("i", 5, at("far", 9), numbered.Encode(nil, message.ProducerID{1})), "InvalidArgument"},
		{"garbage", commit("i", 5, at("far", 9), []byte("garbage")), "InvalidArgument"},
		{"take over", open("j", "i"), "OK"},
		{"a late request to create", open("i", ""), api.ReasonClaimLost},
		{"a late commit", commit("i", 5, at("far", 9), two), api.ReasonClaimLost},
		{"a check of the old instance", commit("i", 5, "", nil), api.ReasonClaimLost},
		{"a check of the new one", commit("j", 5, "", nil), "OK"},
		{"only a position", commit("j", 5, at("far", 8), nil), "OK"},
		{"a late deletion", remove("i", 20, 0, "a/x"), api.ReasonClaimLost},
		{"a deletion without the right", remove("j", 20, 0, "a/**"), "PermissionDenied"},
		{"its second part", remove("j", 20, 1, "a/x"), "OK"},
		{"newer messages", commit("j", 8, at("far", 9), two), "OK"},
		{"its retry spares them", remove("j", 20, 1, "a/x"), "OK"},
		{"so does an older deletion", remove("j", 7, 2, "a/x"), "OK"},
	} {
		if step.got != step.want {
			t.Errorf("%s: got %s, want %s", step.what, step.got, step.want)
		}
	}
	m, topics := must(mirrors.GetMirror(ctx, &api.GetMirrorRequest{Name: "a/m"})), must(r.Catalog().Topics("a/**"))
	if m.Seq != 9 || m.Messages != 4 || len(topics) != 1 || topics[0].Messages != 2 {
		t.Errorf("the mirror is %v, and the topics are %v", m, topics)
	}
	other := r.token(t.Context(), "b", adminOf("b/**"))
	if m, err := must(mirrors.ListMirrors(other, &api.ListMirrorsRequest{})).Recv(); err != io.EOF {
		t.Errorf("another team sees %v, %v", m, err)
	}
}
