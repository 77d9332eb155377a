package service

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/delivery"
	"chorale/node/monitor"
	"chorale/node/replica"
	"chorale/node/replica/leader/expiry"
	"chorale/node/service/preview"
	"chorale/raftfsm"
)

// This file lists, previews and sets retention policies. The policy for the whole stream (**) deletes the oldest files.
// A policy for a subtree is called a rule. It moves a trim point, the seq before which its topics' messages have
// expired. The calls need the leader, and other nodes forward them.

func (s *Caller) getRetention(ctx context.Context, q *api.GetRetentionRequest) (*api.GetRetentionResponse, error) {
	k, err := s.replica.AsLeader().Retention(ctx)
	if err != nil {
		return nil, err
	}

	out := &api.GetRetentionResponse{
		OldestSeq: k.Oldest, OldestTime: api.Timestamp(k.OldestTime), Version: k.Version,
		Bytes: s.visibleSize(uint64(k.Bytes)),
	}
	if k.Retention != (raftfsm.Retention{}) {
		out.Policies = []*api.RetentionPolicy{{
			Filter: retention.WholeStream, MaxAge: api.Duration(k.Age), MaxBytes: uint64(k.Retention.Bytes),
			DeletedBefore: k.Oldest,
		}}
	}

	by := s.token
	points := k.Subtrees.TrimPoints
	perTopic := points.PerTopic()
	for _, r := range k.Subtrees.Rules {
		if by.Concerns(r.Filter) {
			out.Policies = append(out.Policies, &api.RetentionPolicy{
				Filter: r.Filter, MaxAge: api.Duration(r.Age), MaxBytes: uint64(r.Bytes), KeepLast: uint64(r.KeepLast),
				DeletedBefore: points.Of(r.Filter), ReplacedBefore: perTopic.Bounds().Of(r.Filter),
			})
		}
	}

	for _, p := range out.Policies {
		setInheritedLimits(p, out.Policies)
	}

	out.TrimPoints = append(delivery.TrimPoints(by, points.List(), 0),
		delivery.TrimPoints(by, perTopic.Bounds().List(), perTopic.Version())...)
	return out, nil
}

// setInheritedLimits says which of all policies can delete messages that p would keep.
func setInheritedLimits(p *api.RetentionPolicy, all []*api.RetentionPolicy) {
	p.EffectiveMaxAge = p.MaxAge
	for _, wide := range all {
		if !isWider(wide.Filter, p.Filter) {
			continue
		}

		age := wide.MaxAge.AsDuration()
		if stricter(age, p.EffectiveMaxAge.AsDuration()) {
			p.EffectiveMaxAge = wide.MaxAge
		}

		// Other topics share a wider size limit, so it can delete messages however high it is.
		if stricter(age, p.MaxAge.AsDuration()) || wide.MaxBytes > 0 || stricter(wide.KeepLast, p.KeepLast) {
			p.LimitedBy = append(p.LimitedBy, wide.Filter)
		}
	}
}

// stricter reports whether limit a keeps less than limit b. 0 means no limit.
func stricter[T time.Duration | uint64](a, b T) bool { return a > 0 && (b == 0 || a < b) }

func (s *Caller) previewRetention(
	ctx context.Context, q *api.PreviewRetentionRequest,
) (*api.PreviewRetentionResponse, error) {
	p := q.GetPolicy()
	if p.GetFilter() != retention.WholeStream {
		if err := cmp.Or(retention.CheckFilter(p.GetFilter()), topic.CheckFilters(p.GetFilter())); err != nil {
			return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
		}
	}
	rule, err := retentionRule(p)
	if err != nil {
		return nil, err
	}
	if err := s.token.CheckAdmin(rule.Filter); err != nil {
		return nil, err
	}
	if err := s.checkPolicySpelling(rule); err != nil {
		return nil, err
	}
	stillDefeats, err := s.checkConflicts(rule)
	if err != nil {
		return nil, err
	}

	d, err := s.preview(ctx, rule)
	if err != nil {
		return nil, err
	}

	out := &api.PreviewRetentionResponse{
		BeforeSeq: d.Before, Messages: monitor.Amount(d.Messages), Bytes: monitor.Amount(d.Bytes),
	}
	out.Warning = also(stillDefeats, s.policyWarning(rule, raftfsm.ChangeID{}))
	if warning := s.replica.AsLeader().SpaceWarning(ctx, rule, d); warning != "" {
		out.Warning = also(out.Warning, &warning)
	}
	r := preview.Removal{Filter: rule.Filter, Through: max(d.Before, 1) - 1, Replaces: rule.KeepLast > 0}
	out.Impacts, err = s.impactsOf(ctx, r)
	return out, err
}

// preview returns what a rule would delete. Previewing KeepLast or a subtree's size reads messages, so the caller's
// read quotas apply to it.
func (s *Caller) preview(ctx context.Context, rule retention.Rule) (expiry.Preview, error) {
	if reads := rule.KeepLast > 0 || (rule.Bytes > 0 && rule.Filter != retention.WholeStream); !reads {
		return s.replica.AsLeader().Preview(ctx, rule)
	}

	metered, err := s.delivery.BeginRead(ctx, reading{s}, []string{rule.Filter})
	if err != nil {
		return expiry.Preview{}, err
	}
	defer metered.Release()
	done, err := metered.BeginLookup(ctx)
	if err != nil {
		return expiry.Preview{}, err
	}

	// Only one such preview runs at a time, because each can take hundreds of MiB.
	if err := s.previewing.Acquire(ctx, 1); err != nil {
		done(0)
		return expiry.Preview{}, err
	}
	defer s.previewing.Release(1)
	d, err := s.replica.AsLeader().Preview(ctx, rule)
	done(d.Examined)
	return d, err
}

func (s *Caller) setRetention(ctx context.Context, q *api.SetRetentionRequest) (*api.SetRetentionResponse, error) {
	rule, err := retentionRule(q.Policy)
	if err != nil {
		return nil, err
	}

	if err := s.settingPolicy.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.settingPolicy.Release(1)
	if err := s.checkPolicySpelling(rule); err != nil {
		return nil, err
	}
	stillDefeats, err := s.checkConflicts(rule)
	if err != nil {
		return nil, err
	}

	id := changeID(s.token, q.ChangeId)
	out := &api.SetRetentionResponse{Warning: also(stillDefeats, s.policyWarning(rule, id))}
	if rule.Filter != retention.WholeStream { // the state machine checks the filter and the caller's rights
		change := raftfsm.SetRules{ID: id, By: s.token.Credential(), Rules: []retention.Rule{rule}, Version: q.Version}
		return out, s.replica.AsLeader().SetRules(ctx, change)
	}

	if err := s.token.CheckAdmin(retention.WholeStream); err != nil {
		return nil, err
	}
	change := raftfsm.SetRetention{
		ID: id, Retention: raftfsm.Retention{Age: rule.Age, Bytes: rule.Bytes}, Version: q.Version,
	}
	return out, s.replica.AsLeader().SetRetention(ctx, change)
}

// changeID returns the ID under which the cluster remembers one of the caller's changes, or zero if
// the request has none. The cluster makes a change with an ID only once, so a late retry can't undo a newer change.
func changeID(t *access.Token, text string) raftfsm.ChangeID {
	if text == "" {
		return raftfsm.ChangeID{}
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "change %s %s", t.Identity(), text))
	return raftfsm.ChangeID(sum[:])
}

func retentionRule(p *api.RetentionPolicy) (retention.Rule, error) {
	age := p.GetMaxAge().AsDuration()
	if age < 0 || p.GetMaxBytes() > math.MaxInt64 {
		return retention.Rule{}, fmt.Errorf("%w: policy for %q: age of %d ns and size of %d bytes: both must be from 0 to %d",
			replica.ErrInvalid, p.GetFilter(), age, p.GetMaxBytes(), int64(math.MaxInt64))
	}
	switch keep := p.GetKeepLast(); {
	case keep > retention.MaxKeepLast:
		return retention.Rule{}, fmt.Errorf("%w: policy for %q: can't keep the last %d messages per topic: want at most %d",
			replica.ErrInvalid, p.Filter, keep, retention.MaxKeepLast)
	case keep > 0 && p.Filter == retention.WholeStream:
		return retention.Rule{}, fmt.Errorf(
			"%w: a policy for ** can't keep the last messages per topic (--keep-last): use a subtree such as a/**",
			replica.ErrInvalid)
	}

	return retention.Rule{
		Filter: p.GetFilter(), Age: int64(age), Bytes: int64(p.GetMaxBytes()), KeepLast: int64(p.GetKeepLast()),
	}, nil
}
