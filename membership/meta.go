package membership

import (
	"fmt"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// Meta is what a node publishes about itself by gossip. Other nodes learn its addresses from it. Empty nodes, which
// don't run Raft yet, also use it to decide whether to create a cluster or to join one.
type Meta struct {
	Cluster [16]byte // zero if the node doesn't belong to a cluster yet
	StartID uint64   `codec:"Run"` // a random number, new at each start
	Expect  int      // --bootstrap-expect, or 0
	HasData bool     // the data directory has a Raft log

	// NonVoter is --non-voter.
	NonVoter bool `codec:",omitempty"`
	// Founders identifies the data directories of a new cluster's initial members, until all of them have data. An empty
	// node that finds itself there starts Raft without asking to join.
	Founders Founders

	// memberlist reports a crash and a clean shutdown alike, so these fields tell them apart.
	Ending  bool // the node is about to shut down
	Drained bool // the node is shutting down because an operator drained it

	// Refusal is the reason why the process takes no part in the cluster, or "". It can't change.
	Refusal string `codec:",omitempty"`

	// API, HTTP and Raft are the addresses at which other nodes and clients reach the node.
	API, HTTP, Raft string

	Version string // chorale's version
}

// Encode returns m in msgpack, which memberlist uses for its own messages too.
func (m Meta) Encode() ([]byte, error) {
	var b []byte
	if err := codec.NewEncoderBytes(&b, new(codec.MsgpackHandle)).Encode(m); err != nil {
		return nil, err
	}

	if len(b) > memberlist.MetaMaxSize {
		return nil, fmt.Errorf(
			"gossip carries at most %d bytes about a node, and this node has %d: use shorter advertised addresses",
			memberlist.MetaMaxSize, len(b))
	}
	return b, nil
}

// DecodeMeta reads the result of Encode. It ignores fields that it doesn't know.
func DecodeMeta(b []byte) (m Meta, err error) {
	if err := codec.NewDecoderBytes(b, new(codec.MsgpackHandle)).Decode(&m); err != nil {
		return Meta{}, fmt.Errorf("decode gossip metadata: %w", err)
	}
	return m, nil
}
