package membership

import (
	"bytes"
	"errors"
	"net"
	"slices"

	"github.com/hashicorp/memberlist"
)

// encrypt gives memberlist the keys that encrypt gossip, and tells it whether plain text is still accepted or sent.
func (c Config) encrypt(m *memberlist.Config) (err error) {
	if len(c.Keys) == 0 {
		return nil
	}

	m.GossipVerifyIncoming = !c.AcceptPlaintext
	m.GossipVerifyOutgoing = !c.SendPlaintext
	m.Keyring, err = memberlist.NewKeyring(c.Keys, c.Keys[0])
	return err
}

// SetKeys replaces Config.Keys. Neither the old nor the new list may be empty. Calls must not overlap.
// The node calls it when it has reloaded its keys, so that they can be rotated without a restart. The first key
// encrypts, and all decrypt.
func (g *Gossip) SetKeys(keys [][]byte) (err error) {
	if slices.EqualFunc(keys, g.keyring.GetKeys(), bytes.Equal) {
		return nil
	}

	// RemoveKey races with decryption unless it removes the last key of the keyring. So put the new keys at the front,
	// which leaves the old keys at the end. A packet that is sent meanwhile may be encrypted with any of the new keys. If
	// the receiver lacks that key, the packet is lost, which gossip tolerates.
	for _, key := range slices.Backward(keys) {
		err = errors.Join(err, g.keyring.AddKey(key), g.keyring.UseKey(key))
	}

	for _, old := range slices.Backward(g.keyring.GetKeys()) {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			err = errors.Join(err, g.keyring.RemoveKey(old))
		}
	}
	return err
}

// A node that requires encryption drops messages with paddedVersion. memberlist doesn't authenticate the version, and
// panics on invalid padding. Otherwise, an attacker could crash a node by replaying a message with one bit changed.
const (
	paddedVersion = 0 // the version of memberlist's encryption that uses padding; nodes send version 1
	// streamVersionAt is the offset of the version in a stream, after the type and the length. A packet
	// begins with the version.
	streamVersionAt = 5
)

// guardedStream checks the first message that it reads. memberlist sends only one in each direction.
type guardedStream struct {
	net.Conn
	offset int
}

func (s *guardedStream) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if i := streamVersionAt - s.offset; i >= 0 && i < n && b[i] == paddedVersion {
		return 0, errors.New("the message is not encrypted, or uses an unsupported version of encryption")
	}
	s.offset += n
	return n, err
}
