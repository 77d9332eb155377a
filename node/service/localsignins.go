package service

import (
	"slices"
	"sync"
)

// A sign-in is a browser's session, and is normally replicated in a register. That needs a leader, but people need the
// console most during an outage. A node then keeps the sign-in in its own memory, and only that node accepts it.

// maxLocalSignIns limits the sign-ins that only this node knows.
const maxLocalSignIns = 1024

// localSignIns has the sign-ins that began while the cluster couldn't store them. It is safe for concurrent use.
type localSignIns struct {
	mu   sync.Mutex
	list []localSignIn // oldest first
}

// localSignIn has the key and the value that the sign-in's register would have.
type localSignIn struct {
	key   string
	value []byte
	owner string // the identity of a person, or else of the token's tenant
}

// add remembers a sign-in. To make room, it ends the oldest sign-in of the owner who has the most. So an owner who
// signs in again and again can't end the sign-ins of those who have fewer.
func (l *localSignIns) add(added localSignIn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.list = append(l.list, added)
	if len(l.list) <= maxLocalSignIns {
		return
	}

	counts, most := map[string]int{}, 0
	for _, s := range l.list {
		counts[s.owner]++
		most = max(most, counts[s.owner])
	}
	i := slices.IndexFunc(l.list, func(s localSignIn) bool { return counts[s.owner] == most })
	l.list = slices.Delete(l.list, i, i+1)
}

// get returns the value of a sign-in, or nil.
func (l *localSignIns) get(key string) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.list {
		if s.key == key {
			return s.value
		}
	}
	return nil
}

func (l *localSignIns) remove(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = slices.DeleteFunc(l.list, func(s localSignIn) bool { return s.key == key })
}
