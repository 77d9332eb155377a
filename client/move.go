package client

import (
	"context"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"chorale/api"
)

// This file moves an open subscription to a better node. Which node is better depends on the subscription's state.
//
// A live subscription costs little and stays for weeks, so it is enough that all nodes have about equally many. It
// moves to a node that comes earlier in its ranking; see rank.go.
//
// A subscription that is behind takes all that its node can give, so the ranking would leave a crowd waiting at one
// node while another is idle. Every few seconds, it asks its own node and one random other node for their load, which
// is the number of their recoveries. It moves if it expects at least 1.5 times its pace there. For example, it leaves a
// node with 6 recoveries for one with 3, where it gets a quarter instead of a sixth. The times and the nodes are
// random, so a crowd doesn't rush to one node (Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing").
//
// A slow or broken node is idle, too, so its load would attract the subscription again and again. The subscription
// therefore remembers how fast it was on each node that it has tried, and trusts that more than the load. If it was
// 1.5 times as fast on one of them, it asks that node first, so a bad move is undone after one sample.
//
// For the last subscription on a slow node, the loads promise no gain either: it has a whole node, as it would have
// elsewhere. So a long recovery tries one idle node, if it knows no other node's speed. It returns if that is slower.
//
// A move has two steps, so that it holds up the program as little as possible. A search probes the nodes in the
// background, while messages keep arriving. If it finds one, the fetcher resumes there between two frames, and only
// then closes the old stream.
//
// The stream of a group's member never moves, because its end would make the member leave the group. The subscriptions
// of its slots carry the messages, and those move while they are live.

const (
	// A live subscription looks for a better node at random intervals, so that a new node gets its share gradually.
	searchEveryMin = time.Minute
	searchEveryMax = 3 * time.Minute
	// staleSearchEvery replaces them while the subscription is stale. Then any ready node is better than its own.
	staleSearchEvery = time.Second

	// minGain is by what factor a move must raise the pace. A move drops what the old node has read ahead, and the new
	// node may have to fill its caches. So nodes with about equal loads must not exchange their recoveries.
	minGain = 1.5
	// longRecovery is how long the rest of a recovery must take, for it to try a node without knowing that it gains there.
	longRecovery = 15 * time.Second
	// forgetSpeedAfter gives a node another chance. It may have been slow only because its caches were empty.
	forgetSpeedAfter = 3 * time.Minute
	// moveTimeout limits the wait for the new node, during which the old stream isn't read.
	moveTimeout = 2 * time.Second
)

// search looks for a better node for one subscription. Only the fetcher's goroutine uses it.
type search struct {
	since  time.Time     // when the stream was opened, was last behind, or has ended a search
	pause  time.Duration // from then to the next search by rank
	result chan finding  // nil unless a search runs

	meter  meter
	speeds map[*node]speed // of the nodes that the subscription has tried
}

// speed is how fast a node has served a subscription.
type speed struct {
	pace float64 // in seqs per second
	load uint64  // of the node, including the subscription
	at   time.Time
}

// paceBeside returns the pace that the subscription can expect on the node, beside so many other recoveries.
func (s speed) paceBeside(others uint64) float64 { return s.pace * float64(s.load) / float64(others+1) }

// finding is the result of a search.
type finding struct {
	better     *node  // or nil
	betterLoad uint64 // 0 after a search by rank

	// A search by load also has these two, unless the stream's node hasn't named its load.
	load uint64
	pace float64
}

// restart begins the pause before the next search, and drops the result of a running one.
func (s *search) restart() {
	s.since = time.Now()
	s.pause = between(searchEveryMin, searchEveryMax)
	s.result = nil
}

func between(least, most time.Duration) time.Duration { return least + rand.N(most-least) }

func (s *search) remember(n *node, pace float64, load uint64) {
	if s.speeds == nil {
		s.speeds = map[*node]speed{}
	}
	s.speeds[n] = speed{pace, load, time.Now()}
}

// end takes the result of a search for a stream on the node own.
func (s *search) end(own *node, f finding) {
	s.restart()
	if f.load > 0 {
		s.meter.load = f.load
		s.remember(own, f.pace, f.load)
	}
	if f.better != nil {
		s.remember(f.better, 0, f.betterLoad+1) // until the node has shown that it works
	}
}

// receiveOrMove waits for the next frame of s. If a search finds a better node first, it returns a stream on that node
// instead, because a frame can take many seconds on a slow link.
func (f *fetcher) receiveOrMove(s *source, frame *api.Frame) (moved *source, err error) {
	if f.search.result == nil {
		return nil, s.receive(frame)
	}

	received := make(chan error, 1)
	go func() { received <- s.receive(frame) }()

	select {
	case err := <-received:
		return nil, err
	case found := <-f.search.result:
		f.search.end(s.node, found)
		if found.better != nil {
			moved = f.tryMove(s, found.better)
		}
	}
	if moved == nil {
		return nil, <-received
	}

	s.close()
	if <-received == nil { // the new stream has these messages, too
		frame.Release()
	}
	return moved, nil
}

// searchIfDue starts a search in the background, if one is due after a frame.
func (f *fetcher) searchIfDue(s *source, frame *api.Frame) {
	end := min(f.until, frame.TipSeq)
	pace, moveCanPay := f.search.meter.measure(frame, f.scanned, end)
	if f.search.meter.behind && !frame.Stale {
		f.search.since = time.Now() // the ranking would lead it to a node of any load
	}
	if f.search.result != nil {
		return
	}

	var find func() finding
	paused := time.Since(f.search.since)
	switch endless := f.until == math.MaxUint64; {
	case moveCanPay && f.mayMoveWhileBehind(s):
		maps.DeleteFunc(f.search.speeds, func(_ *node, s speed) bool { return time.Since(s.at) > forgetSpeedAfter })
		speeds := maps.Clone(f.search.speeds)
		own := speed{pace: pace, load: speeds[s.node].load}
		delete(speeds, s.node)
		isLong := float64(end-f.scanned) > pace*longRecovery.Seconds()
		find = func() finding {
			if back := f.findWayBack(s, own, speeds); back.better != nil {
				return back
			}
			return f.findByLoad(s, pace, isLong, speeds)
		}
	case endless && frame.Stale && paused >= staleSearchEvery:
		find = func() finding { return finding{better: f.findByRank(s, true)} }
	case endless && paused >= f.search.pause:
		find = func() finding { return finding{better: f.findByRank(s, false)} }
	default:
		return
	}

	result := make(chan finding, 1)
	f.search.result = result
	_ = f.client.start(func() { result <- find() }) // fails only if the client is closed
}

// mayMoveWhileBehind reports whether a search by load could help the subscription.
func (f *fetcher) mayMoveWhileBehind(s *source) bool {
	// A slot shares one pass over the files with the other slots on its node.
	isSlot := f.request.Slot != nil
	// The next node could repeat the gaps of a state in the past; see SubscribeOptions.Until.
	readsPastState := f.request.Until != nil && s.first.Opened.GetLatestSeq() > 0
	// Nodes tell a user token neither their ID nor their load.
	hasUserToken := s.first.Opened.NodeId == ""
	hasChoice := f.client.nodes.randomOther(s.node) != nil

	return hasChoice && !isSlot && !readsPastState && !hasUserToken
}

// findWayBack looks at the node on which the subscription was fastest. That node is better if the subscription was
// minGain times as fast there, and would be so again.
//
// It doesn't ask the stream's node, whose answer would wait behind the stream's messages: 2 MB take 40 s at 50 kB/s.
// That node's load is the one that the subscription has last heard.
func (f *fetcher) findWayBack(s *source, own speed, speeds map[*node]speed) finding {
	var fastest *node
	for _, n := range f.client.nodes.all() {
		if speeds[n].pace > max(speeds[fastest].pace, minGain*own.pace) {
			fastest = n
		}
	}
	if fastest == nil {
		return finding{}
	}

	result := finding{load: own.load, pace: own.pace}
	result.better, result.betterLoad = f.probeLoad(s, fastest, func(load uint64) bool {
		return speeds[fastest].paceBeside(load) > minGain*own.pace
	})
	return result
}

// findByLoad finds a random other node better if the subscription would gain enough there. The speeds are those of the
// other nodes.
func (f *fetcher) findByLoad(s *source, pace float64, isLong bool, speeds map[*node]speed) finding {
	// This also finds the nodes that have just become ready. Behind a proxy, another node than the stream's may answer.
	nodes := f.client.nodes
	own, err := nodes.learn(s.node)
	nodes.reportProbe(s.node, err)
	if own.GetNodeId() != s.first.Opened.NodeId {
		return finding{}
	}
	result := finding{load: own.GetRecoveryLoad(), pace: pace}

	other := nodes.randomOther(s.node)
	triesIdleNode := isLong && result.load == 1 && len(speeds) == 0
	gainsAt := func(load uint64) bool {
		if speed, tried := speeds[other]; tried {
			return speed.paceBeside(load) > minGain*pace
		}
		return float64(result.load)/float64(load+1) >= minGain || (triesIdleNode && load == 0)
	}
	if other != nil && gainsAt(0) {
		result.better, result.betterLoad = f.probeLoad(s, other, gainsAt)
	}
	return result
}

// probeLoad returns n and its load if the subscription gains at that load, and otherwise nil.
func (f *fetcher) probeLoad(s *source, n *node, gainsAt func(load uint64) bool) (*node, uint64) {
	if load, _ := f.client.nodes.probe(s.ctx, n); load != nil && gainsAt(*load) {
		return n, *load
	}
	n.conn.closeWhenIdle()
	return nil, 0
}

// findByRank returns the best ready node that is better than the stream's, or nil.
func (f *fetcher) findByRank(s *source, stale bool) *node {
	nodes := f.client.nodes
	nodes.mu.Lock()
	ranking := nodes.ranked(f.key)
	nodes.mu.Unlock()

	if own := slices.Index(ranking, s.node); own >= 0 && !stale {
		ranking = ranking[:own]
	}
	for _, n := range ranking {
		if n == s.node {
			continue
		}
		if _, ready := nodes.probe(s.ctx, n); ready {
			return n
		}
		if !stale { // otherwise the next search is due in a moment
			n.conn.closeWhenIdle()
		}
	}
	return nil
}

// tryMove opens a stream on node n that continues s. It returns nil if the node is slow to answer, or refuses for any
// reason, such as a quota. The fetcher then goes on with s.
func (f *fetcher) tryMove(s *source, n *node) *source {
	f.prepareResume(s.first.Opened)
	epoch, lastDeletion := f.resume.Epoch, f.resume.LastDeletion

	ctx, cancel := context.WithTimeout(f.ctx, moveTimeout)
	defer cancel()
	next, err := f.try(ctx, n)
	if err == nil && !next.first.Stale {
		return next
	}

	if err == nil {
		next.close()
	}
	f.resume.Epoch, f.resume.LastDeletion = epoch, lastDeletion
	n.conn.closeWhenIdle()
	return nil
}
