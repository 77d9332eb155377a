package service

import (
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/service/servicetest"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// TestOnlySlotNeedsLevel2 matters because a node of level 1 can't use a group whose register has that field.
func TestOnlySlotNeedsLevel2(t *testing.T) {
	t.Parallel()
	isStored := func(n *servicetest.Node) bool {
		r := newRigOn(t, n)
		q := &api.JoinGroupRequest{Group: &api.GroupConfig{Name: "g", Filters: []string{"in"}}, OnlySlot: new(uint32(0))}
		for stream := open(r, JoinGroup, r.root, q); must.Get(stream.Recv()).Event == nil; {
		}
		return must.Get(r.service.groups.State().Group("g")).Members[0].OnlySlot != nil
	}

	_, transport := raft.NewInmemTransport("solo")
	upgrading := servicetest.Start(t, transport, servicetest.NoPeers{},
		raft.Server{ID: "solo", Address: "solo"}, raft.Server{ID: "away", Address: "away", Suffrage: raft.Nonvoter})
	upgrading.Until("it is ready", func() bool { return upgrading.Readiness().Ready() })
	if isStored(upgrading) {
		t.Error("only_slot was stored while a member held the cluster at level 1")
	}

	upgraded := servicetest.Solo(t, true)
	upgraded.Until("it uses level 2", func() bool { return upgraded.State().View().Features >= raftfsm.Level2 })
	if !isStored(upgraded) {
		t.Error("only_slot wasn't stored at level 2")
	}
}
