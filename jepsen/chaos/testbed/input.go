//go:build linux

package testbed

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"
)

// This file finds out whether the user's application has had any input.
//
// New messages in the stream don't prove that: another client may have published them, or the application may have
// subscribed to other topics. But the nodes list their open subscriptions, each with the client's address and the
// number of messages sent. If that address is a socket of one of the command's processes, the messages were its input.
//
// The count can only be too low. It misses a subscription that begins and ends between two samples, and one whose
// address a proxy or NAT has changed.

const (
	inputSampleEvery = 200 * time.Millisecond
	// inputSampleTimeout leaves time for a node that waits 2 s for a silent one.
	inputSampleTimeout = 3 * time.Second
	// maxListed is the highest limit that ListSubscriptions accepts.
	maxListed = 1000
)

// inputs counts the messages that the nodes have sent to one command. It is safe for concurrent use.
type inputs struct {
	mu       sync.Mutex
	previous map[subscriptionKey]inputSample // the last sample of each subscription
	received []inputSample                   // the increases between samples
	// watchedFrom is the start of the latest interval between two samples of a subscription.
	watchedFrom time.Duration
}

// subscriptionKey identifies a subscription. One connection can have many.
type subscriptionKey struct {
	node, address string
	opened        int64
}

// inputSample is a number of messages. In inputs.received, they were all sent after the time.
type inputSample struct {
	at       time.Duration
	messages uint64
}

// add records a sample of the subscriptions that was requested at the time now. It ignores those that don't come from
// one of the addresses, which belong to a process that has started at the time started.
func (in *inputs) add(all []*api.SubscriptionStatus, addresses []netip.AddrPort, started, now time.Duration) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.previous == nil {
		in.previous = map[subscriptionKey]inputSample{}
	}

	for _, s := range all {
		address, _ := netip.ParseAddrPort(s.Address) // an invalid address equals no socket's
		if !slices.Contains(addresses, address) {
			continue
		}

		key := subscriptionKey{node: s.NodeId, address: s.Address, opened: s.OpenTime.AsTime().UnixNano()}
		previous, known := in.previous[key]
		if !known {
			previous.at = started // OpenTime comes from the node's clock, which a fault may have changed
		}
		in.watchedFrom = max(in.watchedFrom, previous.at)
		if s.Messages > previous.messages {
			in.received = append(in.received, inputSample{at: previous.at, messages: s.Messages - previous.messages})
		}
		in.previous[key] = inputSample{at: now, messages: max(s.Messages, previous.messages)}
	}
}

// subscribedSince reports whether the command was seen with a subscription for long enough after a time that its
// messages would have counted. A group's member that the first fault kills, and that returns as a standby, was not.
func (in *inputs) subscribedSince(start time.Duration) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.previous) > 0 && in.watchedFrom >= start
}

// since returns how many messages were certainly sent after a time.
func (in *inputs) since(start time.Duration) (messages int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, r := range in.received {
		if r.at >= start {
			messages += int(r.messages)
		}
	}
	return messages
}

// sampleInputs asks the cluster what it has sent to the command. If no node answers, the next sample makes up for it.
func (k *command) sampleInputs(ctx context.Context) {
	keeper := k.running()
	if keeper == nil {
		return
	}

	var addresses []netip.AddrPort
	hosts := map[string]bool{}
	for _, s := range keeper.sockets() {
		if s.remotePort != 0 && !s.sharesAddress {
			addresses = append(addresses, s.local)
			hosts[strings.TrimRight(s.local.String(), "0123456789")] = true // without the port
		}
	}

	ctx, cancel := context.WithTimeout(ctx, inputSampleTimeout)
	defer cancel()
	admin := api.NewAdminClient(k.cluster.Client.Conn())
	for host := range hosts {
		// The search keeps the subscriptions of other machines from filling the list.
		now := k.cluster.options.Now()
		list, _ := admin.ListSubscriptions(ctx, &api.ListSubscriptionsRequest{Search: host, Limit: maxListed})
		k.inputs.add(list.GetSubscriptions(), addresses, keeper.started, now)
	}
}
