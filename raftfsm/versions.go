package raftfsm

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"chorale/internal/access"
	"chorale/internal/message"
)

// This file keeps a late request from undoing a newer change of a retention policy. A version stops a request that
// another change has overtaken. A ChangeID stops a second attempt of a change that was already made.

// ErrPolicyChanged is returned for a change of retention that a newer change has overtaken.
var ErrPolicyChanged = errors.New("the policy may have changed since it was read")

// maxFilterVersions is for how many filters the state remembers the last change.
const maxFilterVersions = 4096

// filterVersions says when the retention policies were last set or removed, oldest first. It is immutable.
//
// A request can be delayed until its caller has given up and made a newer change. It must not undo that change, because
// it could delete messages. So a request has a version, which is a log index from before it was sent.
// For example, a request with version 40 is refused if entry 45 has changed the policy of its filter.
type filterVersions []filterVersion

type filterVersion struct {
	Filter uint64 `json:"filter,omitzero"` // a hash, because the name may have to be erased
	Index  uint64 `json:"index,omitzero"`
}

func filterHash(filter string) uint64 {
	sum := sha256.Sum256([]byte(filter))
	return binary.LittleEndian.Uint64(sum[:])
}

// of returns the index of a filter's last change, or a later one if that is forgotten.
func (list filterVersions) of(filter string) uint64 {
	hash := filterHash(filter)
	if i := slices.IndexFunc(list, func(v filterVersion) bool { return v.Filter == hash }); i >= 0 {
		return list[i].Index
	}

	if len(list) == maxFilterVersions { // a change that was dropped is no newer than the oldest that remains
		return list[0].Index
	}
	return 0
}

// with returns the list after an entry has changed some filters. It drops the oldest changes if there are too many.
func (list filterVersions) with(filters []string, index uint64) filterVersions {
	list = slices.Clone(list)
	for _, filter := range filters {
		hash := filterHash(filter)
		list = slices.DeleteFunc(list, func(v filterVersion) bool { return v.Filter == hash })
		list = append(list, filterVersion{hash, index})
	}
	return list[max(len(list)-maxFilterVersions, 0):]
}

// checkVersion refuses a change of a policy that has changed after the given version. The version 0 is never refused.
func (list filterVersions) checkVersion(filter string, version uint64) error {
	if version != 0 && list.of(filter) > version {
		return fmt.Errorf("%w: read the policy for %s again, and repeat the change if it is still right",
			ErrPolicyChanged, filter)
	}
	return nil
}

// notePolicies records that the entry with the given index has changed the policies of some filters.
func (f *FSM) notePolicies(index uint64, filters ...string) {
	next := f.state.versions.with(filters, index)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.versions = next
}

// ChangeID is the same in all attempts to make one change of a retention policy. With the zero ID, each attempt
// counts as a new change.
type ChangeID = message.ProducerID

// once makes a change unless an earlier attempt has made it. Otherwise an attempt that arrives late could undo a newer
// change. It remembers the ID as a producer without messages, so the limits of producers bound the memory.
// Once that producer is forgotten, only the version stops a late attempt.
func (f *FSM) once(id ChangeID, tenant access.ID, change func() error) error {
	if _, made := f.state.producers.find(id); made {
		return nil
	}
	if err := change(); err != nil || id == (ChangeID{}) {
		return err
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.addProducer(id, tenant)
	return nil
}
