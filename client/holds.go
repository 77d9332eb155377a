package client

import (
	"context"
	"fmt"
	"iter"
	"strings"

	"chorale/api"
	"chorale/internal/topic"
)

// HoldKind says who has a hold. Experimental.
type HoldKind string

// The kinds of holds.
const (
	ServiceHold HoldKind = "service" // it can read deleted messages; see SubscribeOptions.Hold
	MirrorHold  HoldKind = "mirror"
	GroupHold   HoldKind = "group" // only in the status of an erasure: a group's positions are its hold
)

// Hold makes deletions wait for a reader that has copies of the messages. Services and mirrors keep their holds
// themselves. See docs/explanation/removal.md. Experimental.
type Hold struct {
	Name    string // has the form of a topic
	Kind    HoldKind
	Filters []string
	// Passed says that the holder has dealt with all deletions up to this seq, and needs no message up to it again. It
	// never falls.
	Passed uint64
	// Keeps says that a mirror doesn't apply deletions. None waits for it, but erasures name it.
	Keeps bool
	// Erasing has the seqs of the oldest erasures that a mirror has applied, but that its target hasn't finished, by the
	// number of mirrors in between. 0 means none.
	Erasing []uint64
	// Kept is the seq of the newest erasure that the holder has passed without applying it. It never falls.
	Kept uint64
	// Problem is shown to operators. It has at most 300 printable bytes.
	Problem string

	// The cluster sets the other fields.

	// Since is the end of the stream when the hold was created, or a service's got wider filters. It can't read what was
	// deleted until then.
	Since uint64
	// Lapsed is a seq up to which deletions may not have waited for the hold, because its token was revoked, or there
	// were too many.
	Lapsed uint64
	// Revoked says that the token that has last set the hold is revoked. No deletion waits for it.
	Revoked bool
	// Deletions counts those that wait for the hold, and HeldDeletions those that also keep their messages for it. Only
	// Client.Holds sets them.
	Deletions, HeldDeletions int
}

func newHold(h *api.Hold) Hold {
	return Hold{
		Name: h.Name, Kind: HoldKind(strings.ToLower(h.Kind.String())), Filters: h.Filters, Passed: h.PassedSeq,
		Keeps: h.Keeps, Erasing: h.ErasingSeqs, Kept: h.KeptSeq, Problem: h.Problem, Since: h.SinceSeq,
		Lapsed: h.LapsedSeq, Revoked: h.Revoked, Deletions: int(h.Deletions), HeldDeletions: int(h.HeldDeletions),
	}
}

// check validates the name, and returns the kind for a request.
func (h Hold) check() (api.Hold_Kind, error) {
	if err := topic.Validate(h.Name); err != nil {
		return 0, invalid{fmt.Errorf("a hold's name has the form of a topic, such as shop/billing: %w", err)}
	}
	kind, known := api.Hold_Kind_value[strings.ToUpper(string(h.Kind))]
	if !known && h.Kind != "" {
		return 0, fmt.Errorf("%w: a hold belongs to a service or a mirror, not to a %.40q", ErrInvalid, h.Kind)
	}
	return api.Hold_Kind(kind), nil
}

// Hold creates or changes a hold, and returns it as the cluster has it. The token must be allowed to subscribe to the
// filters, and for a service also to publish to the name. The hold of a mirror belongs to the token's team.
// Experimental.
func (c *Client) Hold(ctx context.Context, h Hold) (Hold, error) {
	kind, err := h.check()
	if err != nil {
		return Hold{}, err
	}
	if err := topic.CheckFilters(h.Filters...); err != nil {
		return Hold{}, invalid{err}
	}
	q := &api.Hold{
		Name: h.Name, Kind: kind, Filters: h.Filters, PassedSeq: h.Passed, Keeps: h.Keeps, ErasingSeqs: h.Erasing,
		KeptSeq: h.Kept, Problem: strings.ToValidUTF8(h.Problem, ""),
	}
	stored, err := c.groups().SetHold(ctx, q)
	if err != nil {
		return Hold{}, err
	}
	return newHold(stored), nil
}

// Holds ranges over the holds of mirrors and services that the token may see. It stops after yielding an error.
// Experimental.
func (c *Client) Holds(ctx context.Context) iter.Seq2[Hold, error] {
	return func(yield func(Hold, error) bool) {
		for h, err := range api.Responses(ctx, c.groups().ListHolds, &api.ListHoldsRequest{}) {
			if err != nil {
				yield(Hold{}, err)
				return
			}
			if !yield(newHold(h), nil) {
				return
			}
		}
	}
}

// DeleteHold deletes the holds with h.Name, and with h.Kind unless that is empty. Deletions then neither wait for their
// holders nor name them. It reports whether there was one that the token may delete. Only operators can delete
// another team's hold. Experimental.
func (c *Client) DeleteHold(ctx context.Context, h Hold) (deleted bool, err error) {
	kind, err := h.check()
	if err != nil {
		return false, err
	}
	r, err := c.groups().DeleteHold(ctx, &api.DeleteHoldRequest{Name: h.Name, Kind: kind})
	return r.GetDeleted(), err
}
