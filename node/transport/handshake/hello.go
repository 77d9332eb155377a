// Package handshake checks that a connection between two nodes reaches the intended node. An address isn't enough,
// because containers and test clusters reuse addresses.
//
// Each connection starts with a Hello. The called node refuses the connection if the Hello names another node or
// cluster. Raft connections send the Hello before Raft's own protocol begins. API calls send it as metadata.
package handshake

import (
	"context"
	"fmt"
	"strings"

	"chorale/api"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// Hello names the cluster, the calling node and the called node.
type Hello struct {
	Cluster  raftfsm.ClusterID
	From, To raft.ServerID
	// Known is what the caller knows about the data directory of the called node.
	Known Known
}

// Known is what a node's member list says about the data directory of another node.
type Known struct {
	Incarnation members.Incarnation // identifies the data directory
	StartID     members.StartID     `json:"Run"` // identifies the start of the node that the cluster has registered last
	Changed     uint64              // the Raft index of the record's last change, so that an outdated record is ignored
}

// Node is this node's side of each handshake. It is safe for concurrent use if its functions are.
type Node struct {
	ID raft.ServerID
	// Cluster returns the zero ID if the node belongs to no cluster yet.
	Cluster   func() raftfsm.ClusterID
	Directory func() members.Directory
	Members   func() members.List
	// Recheck is called when another node's member list names a different data directory for this node. That list may be
	// out of date, so Recheck must ask the cluster.
	Recheck func()
}

// Hello returns the Hello that this node sends when it calls another node.
func (n Node) Hello(to raft.ServerID) Hello {
	return Hello{Cluster: n.Cluster(), From: n.ID, To: to, Known: n.known(to)}
}

// Answer returns this node's reply to an accepted Hello. The calling node passes the reply to CheckAnswer. Both sides
// check, because either node may be running on a copied data directory.
func (n Node) Answer(h Hello) Known { return n.known(h.From) }

func (n Node) known(id raft.ServerID) Known {
	m, _ := n.Members().Find(string(id))
	if m.Removed {
		return Known{} // the node learns of its removal when it asks to join
	}
	return Known{m.Incarnation, m.StartID, m.Changed}
}

// Check returns an error if the caller meant a different node.
func (n Node) Check(h Hello) error {
	none := raftfsm.ClusterID{}
	ours := n.Cluster()
	switch {
	case h.To != n.ID:
		return fmt.Errorf("node %s called node %s, but this is node %s", h.From, h.To, n.ID)
	case ours == none:
		return fmt.Errorf("node %s called a node of cluster %x, but this node has no cluster yet", h.From, h.Cluster)
	case h.Cluster != ours:
		return fmt.Errorf("node %s called a node of cluster %x, but this node belongs to cluster %x", h.From, h.Cluster, ours)
	}
	return n.CheckAnswer(h.From, h.Known)
}

// CheckAnswer compares this node's data directory with the record in the other node's member list. It returns an error
// if the directory is the wrong one or an outdated copy.
func (n Node) CheckAnswer(from raft.ServerID, k Known) error {
	if !n.Directory().Superseded(members.Member{Incarnation: k.Incarnation, StartID: k.StartID, Changed: k.Changed}) {
		return nil
	}
	n.Recheck()
	return fmt.Errorf("according to node %s, node %s runs on the wrong data directory, or on an outdated copy", from, n.ID)
}

// metadataKey is the gRPC metadata that carries a Hello. Clients send none.
const metadataKey = "chorale-hello-bin"

// DialOptions makes each API call of a connection carry a Hello.
func DialOptions(to raft.ServerID, hello func(to raft.ServerID) Hello) []grpc.DialOption {
	return api.WithCallContext(func(ctx context.Context, _ string) context.Context {
		return metadata.AppendToOutgoingContext(ctx, metadataKey, string(encode(hello(to))))
	})
}

// HasHello reports whether an API call claims to come from another node. ctx is the handler's context.
func HasHello(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, metadataKey)) > 0
}

// Refused reports whether CheckCall has refused a call, given the call's trailer.
func Refused(trailer metadata.MD) bool { return len(trailer.Get(metadataKey)) > 0 }

// CheckCall returns an error if the Hello of an API call was meant for a different node. ctx is the handler's context.
func (n Node) CheckCall(ctx context.Context) error {
	for _, b := range metadata.ValueFromIncomingContext(ctx, metadataKey) {
		h, err := read[Hello](strings.NewReader(b))
		// Nodes without a cluster call each other to create one. They don't run Raft, so this exception is only for the API.
		bothEmpty := h.To == n.ID && h.Cluster == raftfsm.ClusterID{} && n.Cluster() == h.Cluster
		if err == nil && !bothEmpty {
			err = n.Check(h)
		}

		if err != nil {
			_ = grpc.SetTrailer(ctx, metadata.Pairs(metadataKey, "refused")) // it fails only if the call has ended
			return status.Error(codes.Unavailable, err.Error())
		}
	}
	return nil
}
