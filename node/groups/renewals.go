package groups

import (
	"chorale/internal/message"
	"chorale/node/replica/registers"
)

// A renewal is a commit that changes nothing. It shows the member's node that the member is alive.
//
// The problem: a commit is stored on the condition that the slot's register hasn't changed. If a renewal wrote that
// register, it would make the pending commit of its own lease fail. Suppose that a write takes 2 s, and the node asks
// for a renewal every 2 s. A renewal is then always on its way, and overtakes each new attempt of the commit.
//
// The rule: a renewal only checks the slot, and writes a register of its own, on which no commit depends. That register
// exists from the first renewal until the slot is deleted. Only its version matters.

// renewalKey extends the slot's key. While a register doesn't exist, its watchers wake up at each write below the
// longest prefix of its key that does.
func renewalKey(name string, number int) string { return slotKey(name, number) + "/renewal" }

// renewal returns the change that renews the slot's lease, unless the slot or its group has changed since it was read.
// The slot comes first, so that a cluster whose registers are full still accepts the change.
func (s Slot) renewal(g Group) registers.Change {
	return registers.Change{Writes: []message.Write{
		{Key: slotKey(g.Name, s.Number), Expected: &s.version, CheckOnly: true},
		g.unchanged(),
		{Key: renewalKey(g.Name, s.Number), Value: []byte("{}")},
	}}
}

// lastRenewal returns the version of a slot's last renewal, or 0. The channel is closed at the next one, or earlier.
func (s State) lastRenewal(name string, number int) (version uint64, changed <-chan struct{}) {
	r, changed := s.registers.Get(renewalKey(name, number))
	return r.Version, changed
}

// deleteSlot returns the writes that delete both registers of a slot.
func deleteSlot(name string, number int) []message.Write {
	return []message.Write{{Key: slotKey(name, number)}, {Key: renewalKey(name, number)}}
}
