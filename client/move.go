package client

import (
	"math/rand/v2"
	"slices"
	"time"
)

// This file moves an open subscription to a better node; rank.go says which nodes are better. A move must never leave
// the subscription worse off, so it has two steps. A search probes the better nodes in the background, while messages
// keep arriving. If one is ready, the fetcher resumes there between two frames, and only then closes the old stream.
//
// A subscription with an end doesn't move. Neither does the stream of a group's member: its end would make the member
// leave the group. The subscriptions of its slots carry the messages, and those move.

const (
	// A subscription looks for a better node at random intervals, so that a new node gets its share gradually.
	searchEveryMin = time.Minute
	searchEveryMax = 3 * time.Minute
	// staleSearchEvery replaces them while the subscription is stale. Then any ready node is better than its own.
	staleSearchEvery = time.Second
)

// search looks for a better node for one stream. Only the fetcher's goroutine uses it.
type search struct {
	since  time.Time     // when the stream was opened, or the last search has ended
	pause  time.Duration // from then to the next search
	result chan *node    // nil unless a search runs; it gets the node, or nil
}

func nextSearch() search {
	return search{since: time.Now(), pause: searchEveryMin + rand.N(searchEveryMax-searchEveryMin)}
}

// betterNode returns the node that a search has found, or nil. It starts a search if one is due, and never waits.
func (f *fetcher) betterNode(s *source, stale bool) *node {
	if s.search.result != nil {
		select {
		case n := <-s.search.result:
			s.search = nextSearch()
			return n
		default:
			return nil
		}
	}

	waited := time.Since(s.search.since)
	if due := waited >= s.search.pause || (stale && waited >= staleSearchEvery); due {
		result := make(chan *node, 1)
		s.search.result = result
		_ = f.client.start(func() { result <- f.probeBetterNodes(s, stale) }) // fails only if the client is closed
	}
	return nil
}

// probeBetterNodes returns the best ready node that is better than the stream's, or nil.
func (f *fetcher) probeBetterNodes(s *source, stale bool) *node {
	nodes := f.client.nodes
	nodes.mu.Lock()
	ranking := nodes.ranked(f.key)
	nodes.mu.Unlock()

	if own := slices.Index(ranking, s.node); own >= 0 && !stale {
		ranking = ranking[:own]
	}
	for _, n := range ranking {
		if n != s.node && nodes.probe(s.stream.Context(), n) {
			return n
		}
		if !stale { // otherwise the next search is due in a moment
			n.conn.closeWhenIdle()
		}
	}
	return nil
}

// tryMove opens a stream on node n that continues s. It returns nil if the node refuses for any reason, such as a
// quota. The fetcher then goes on with s.
func (f *fetcher) tryMove(s *source, n *node) *source {
	f.prepareResume(s.first.Opened)
	epoch, lastDeletion := f.resume.Epoch, f.resume.LastDeletion

	next, err := f.try(f.ctx, n)
	if err == nil && !next.first.Stale {
		return next
	}

	if err == nil {
		next.close()
		f.resume.Epoch, f.resume.LastDeletion = epoch, lastDeletion
	}
	n.conn.closeWhenIdle()
	return nil
}
