package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/budget"
	"chorale/node/groups"
	"chorale/node/groups/lag"
	"chorale/node/holds"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file finds whom a destructive call would harm. All previews use it.

const (
	// countWait is how long a preview counts messages. After that, it names all readers that may be harmed.
	countWait = 3 * time.Second
	// maxHarms is how many harms a preview names.
	maxHarms = 1000
)

// party is a group, service, mirror or backup.
type party struct {
	kind    api.Harm_Kind
	name    string
	visible bool // the caller may know of it
}

func (s *Caller) holder(h holds.Hold) party {
	return party{api.Harm_Kind(api.Harm_Kind_value[strings.ToUpper(string(h.Kind))]), h.Name, s.seesHold(h)}
}

// harms collects the answer of a preview.
type harms struct {
	named  []*api.Harm
	others [api.Harm_BACKUP + 1]int
}

// add notes a harm. The effect completes a sentence that begins with the party. The messages can be nil.
func (h *harms) add(p party, effect string, messages *api.Amount) {
	if !p.visible || len(h.named) >= maxHarms {
		h.others[p.kind]++
		return
	}
	text := fmt.Sprintf("the %s %s %s", strings.ToLower(p.kind.String()), p.name, effect)
	h.named = append(h.named, &api.Harm{Kind: p.kind, Name: p.name, Text: text, Messages: messages})
}

func (h *harms) list() []*api.Harm {
	out := h.named
	for i, n := range h.others {
		kind := api.Harm_Kind(i)
		who := "a " + strings.ToLower(kind.String())
		if n > 1 {
			who = fmt.Sprintf("%d %ss", n, strings.ToLower(kind.String()))
		}
		if n > 0 {
			out = append(out, &api.Harm{Kind: kind, Text: who + ", not named here, may be harmed: ask an operator"})
		}
	}
	return out
}

// removal describes the messages that a deletion or a retention policy would remove. The caller administers its filter,
// and may therefore count them.
type removal struct {
	filter  string
	through uint64 // the last seq, or 0 if nothing is removed now
	// If none of these is set, the messages expire.
	deletes, erases, replaces bool
}

func (r removal) concerns(filters []string) bool {
	return slices.ContainsFunc(filters, func(f string) bool { return topic.Overlap(f, r.filter) }) || r.dropsFiles()
}

// dropsFiles reports whether r is the policy of the whole stream, which also removes reserved topics.
func (r removal) dropsFiles() bool { return !r.deletes && r.filter == retention.WholeStream }

// assessment finds the harms of a removal.
type assessment struct {
	removal
	harms
	*surveyor
}

// harmsOf returns whom a removal would harm.
func (s *Caller) harmsOf(ctx context.Context, r removal) ([]*api.Harm, error) {
	v, err := s.survey(ctx, true)
	if err != nil {
		return nil, err
	}
	defer v.end(ctx)
	limited, cancel := context.WithTimeout(ctx, countWait)
	defer cancel()
	a := assessment{removal: r, surveyor: v}
	all, err := s.allHolds(ctx)
	if err != nil {
		return nil, err
	}
	services, state := map[string]bool{}, s.groups.State()
	for _, h := range all {
		if h.Kind == holds.Service {
			services[h.Name] = true
			a.addService(limited, h)
		} else {
			a.addMirror(limited, h)
		}
	}
	for _, name := range state.Names(func(name string) bool { return !services[name] }) {
		g, slots, err := state.WithSlots(name)
		if err != nil {
			return nil, err
		}
		p := party{api.Harm_GROUP, name, s.seesGroup(name)}
		a.addUnread(limited, p, lag.GroupOf(g, slots), "hasn't handled %s of them")
		a.addLetters(limited, p, state, g)
	}
	a.addIncoming(state)
	if r.erases {
		s.addBackups(&a.harms, func(b raftfsm.Backup) bool { return b.Pin != "" }, "may need objects that the erasure "+
			"deletes. Take it again when the erasure is purging. After --keep-old-objects, it can't be restored")
	}
	return a.list(), ctx.Err()
}

// harmsOfEvent is like harmsOf, for a deletion that matches no topic.
func (s *Caller) harmsOfEvent(ctx context.Context, filter string) ([]*api.Harm, error) {
	var out harms
	holders, err := s.holdersOf(ctx, filter)
	for _, p := range holders {
		out.add(p, "gets the deletion, and removes any copies that it still has", nil)
	}
	return out.list(), err
}

// addUnread adds a reader if the removal takes messages after its positions, and reports whether it does. The effect
// has a %s for their number.
func (a *assessment) addUnread(ctx context.Context, p party, g lag.Group, effect string) bool {
	if a.through == 0 || !a.concerns(g.Filters) {
		return false
	}
	within, until := a.filter, slices.Repeat([]uint64{a.through}, len(g.Slots))
	if a.dropsFiles() {
		within = ""
	}
	n, err := a.Count(ctx, g, within, until, a.admit(ctx, []string{a.filter}))
	switch {
	case err != nil:
		a.add(p, "may need some of them: a quota or a lack of time has prevented the count", nil)
	case n.High == 0:
		return false
	case a.replaces:
		n.Low = 0
		a.add(p, fmt.Sprintf(effect, fmt.Sprint("up to ", n.High)), lag.DescribeAmount(n))
	case n.Low != n.High:
		a.add(p, fmt.Sprintf(effect, fmt.Sprint("about ", n.Estimate)), lag.DescribeAmount(n))
	default:
		a.add(p, fmt.Sprintf(effect, fmt.Sprint(n.Estimate)), lag.DescribeAmount(n))
	}
	return true
}

// addLetters adds a group whose waiting dead letters the removal may take.
func (a *assessment) addLetters(ctx context.Context, p party, state groups.State, g groups.Group) {
	l, err := state.Letters(g.Name)
	if err != nil || l.Waiting == 0 {
		return
	}
	waiting := lag.Group{
		Filters: groups.LetterFilters(g.Filters, l.Roots...),
		Slots:   []lag.Slot{{Position: verify.Position{Seq: l.ClosedThrough}}},
	}
	if !a.addUnread(ctx, p, waiting, "may lose %s of its waiting dead letters") && a.deletes && a.concerns(g.Filters) {
		a.add(p, "has dead letters, and loses any that are of these topics", nil)
	}
}

// afterPassed returns a group that has handled what a holder no longer needs.
func afterPassed(h holds.Hold) lag.Group {
	return lag.Group{Filters: h.Filters, Slots: []lag.Slot{{Position: verify.Position{Seq: h.Passed}}}}
}

func (a *assessment) addService(ctx context.Context, h holds.Hold) {
	p, effect := a.caller.holder(h), "needs %s of them to restart, and would then wait for chorale groups skip"
	switch {
	case h.Revoked(a.caller.policy()):
	case a.deletes:
		effect = "needs %s of them to restart. They are kept for it until it has applied the deletion, " +
			"but not beyond the hold-deadline"
	case a.replaces:
		effect = "needs %s of them to restart. Replaced ones are kept for it, but not beyond the hold-deadline"
	}
	switch {
	case a.through > 0 && topic.Overlap(a.filter, topic.OfService(h.Name, "*")),
		a.dropsFiles() && h.Passed > 0 && h.Passed <= a.through:
		a.add(p, "may lose its snapshots, and with them its state", nil)
	case a.addUnread(ctx, p, afterPassed(h), effect):
	case a.replaces && a.concerns(h.Filters):
		a.add(p, "reads these topics. Replaced messages stay until its snapshots have passed them", nil)
	}
}

// addMirror adds a mirror that reads this cluster. Its position is in its target, and can be later than its hold.
func (a *assessment) addMirror(ctx context.Context, h holds.Hold) {
	switch p := a.caller.holder(h); {
	case !a.concerns(h.Filters) || a.through == 0 && !a.erases:
	case a.deletes && !h.Keeps:
		a.add(p, "deletes its copies in its target, too", nil)
	case a.erases:
		a.add(p, "keeps its copies, and misses those that it hasn't made yet", nil)
	case a.deletes || a.replaces:
		a.addUnread(ctx, p, afterPassed(h), "may not have copied %s of them")
	default:
		a.addUnread(ctx, p, afterPassed(h), "may not have copied %s of them, and would then stop")
	}
}

// addIncoming adds the mirrors whose copies in this cluster would be removed.
func (a *assessment) addIncoming(state groups.State) {
	for name := range state.MirrorNames() {
		m, _ := state.Mirror(name)
		var copies []string
		for _, f := range m.Filters {
			copies = append(copies, strings.TrimPrefix(m.Prefix+"/"+f, "/"))
		}
		if a.through > 0 && a.concerns(copies) {
			a.add(party{api.Harm_MIRROR, name, a.caller.seesGroup(name)},
				"copies such topics into this cluster, and won't copy these messages again", nil)
		}
	}
}

func (s *Caller) addBackups(out *harms, harmed func(raftfsm.Backup) bool, effect string) {
	erasures, _ := s.replica.State().Erasures()
	for _, b := range erasures.Backups {
		if harmed(b) {
			out.add(party{api.Harm_BACKUP, b.Place, s.token.Operates()}, effect, nil)
		}
	}
}

func (s *Caller) previewRemoval(
	ctx context.Context, q *api.PreviewRemovalRequest,
) (*api.PreviewRemovalResponse, error) {
	fields := []string{q.Group, q.Mirror, q.Hold, q.Token, q.Rotation, q.Certificate, q.Pin}
	if len(slices.DeleteFunc(fields, func(f string) bool { return f == "" })) != 1 {
		return nil, fmt.Errorf("%w: name one group, mirror, hold, token, rotation, certificate or pin", replica.ErrInvalid)
	}
	state, err := s.currentGroups(ctx)
	if err != nil {
		return nil, err
	}
	var out harms
	switch {
	case q.Group != "":
		err = s.addDeletedGroup(&out, state, q.Group)
	case q.Mirror != "":
		err = s.addDeletedMirror(&out, state, q.Mirror)
	case q.Hold != "":
		err = s.addDeletedHold(&out, q.Hold)
	case q.Token != "" || q.Rotation != "" || q.Certificate != "":
		err = s.addLockedOut(ctx, &out, state, q)
	case s.token.Operates():
		pinned := func(b raftfsm.Backup) bool { return b.Pin == q.Pin || b.Pin != "" && b.Place == q.Pin }
		s.addBackups(&out, pinned, "becomes unusable")
	}
	if err != nil && !errors.Is(err, groups.ErrNotFound) && !errors.Is(err, groups.ErrNoMirror) {
		return nil, err
	}
	return &api.PreviewRemovalResponse{Harms: out.list()}, nil
}

func (s *Caller) addDeletedGroup(out *harms, state groups.State, name string) error {
	if err := s.admitGroup(name); err != nil {
		return err
	}
	g, err := state.Group(name)
	if err := cmp.Or(err, s.mayRead(g)); err != nil {
		return err
	}
	if g.Deletions && g.Kind != api.KindService || len(g.Missed) > 0 {
		out.add(party{api.Harm_GROUP, name, true}, "may have copies, which erasures no longer wait for or name", nil)
	}
	if l, _ := state.Letters(name); l.Waiting > 0 {
		out.add(party{api.Harm_GROUP, name, true}, "has dead letters, which can't be retried afterwards", nil)
	}
	list, err := holds.Named(s.replica.State().Registers(), name)
	if slices.ContainsFunc(list, holds.Hold.OfService) {
		out.add(party{api.Harm_SERVICE, name, true},
			"loses its snapshots and its hold. If it starts again, it could repeat or skip outputs", nil)
	} else {
		out.add(party{api.Harm_GROUP, name, true},
			"loses its positions. A new group with this name would start over, and could repeat or skip messages", nil)
	}
	return err
}

func (s *Caller) addDeletedMirror(out *harms, state groups.State, name string) error {
	if err := s.admitMirror(name); err != nil {
		return err
	}
	m, err := state.Mirror(name)
	if err = cmp.Or(err, s.mayReadCopies(m)); err == nil {
		out.add(party{api.Harm_MIRROR, name, true}, "stops, and loses its position. Its copies stay, and erasures in "+
			"the source no longer reach them: see chorale holds list there", nil)
	}
	return err
}

func (s *Caller) addDeletedHold(out *harms, name string) error {
	if err := holds.CheckName(name); err != nil {
		return err
	}
	list, err := holds.Named(s.replica.State().Registers(), name)
	for _, h := range list {
		if s.controls(h) {
			out.add(s.holder(h), withoutHold(h), nil)
		}
	}
	return err
}

// withoutHold says what it means for a holder that deletions no longer wait for it.
func withoutHold(h holds.Hold) string {
	if h.OfService() {
		return "may lose deleted messages that it needs to restart, and erasures no longer wait for its snapshots"
	}
	return "may miss deletions, and erasures no longer wait for its copies"
}

// lockedOut returns the tokens whose users a revocation or a rotation disconnects, and the effect on these.
func (s *Caller) lockedOut(q *api.PreviewRemovalRequest) (tokens map[access.ID]bool, effect string) {
	tokens = map[access.ID]bool{}
	certified := s.policy().ByCertificate(q.Certificate)
	for _, t := range s.policy().Tokens(s.token) { // parents come before their children
		tokens[t.ID] = t.Name == q.Rotation || t.Name == q.Token || q.Token != "" && tokens[t.Parent]
	}
	switch {
	case q.Token != "":
		return tokens, "stops until it has another token"
	case q.Rotation != "":
		return tokens, "stops until it has the new secret"
	case certified != nil:
		_, visible := tokens[certified.ID]
		tokens[certified.ID] = visible || s.token.Operates()
	}
	return tokens, "has the rights of the certificate " + q.Certificate + ", and stops if it uses that one"
}

// addLockedOut adds the services, mirrors and groups that have last used one of the tokens of lockedOut.
func (s *Caller) addLockedOut(
	ctx context.Context, out *harms, state groups.State, q *api.PreviewRemovalRequest,
) error {
	tokens, effect := s.lockedOut(q)
	all, err := s.allHolds(ctx)
	if err != nil {
		return err
	}
	services := map[string]bool{}
	for _, h := range all {
		if !tokens[h.Token] {
			continue
		}
		services[h.Name] = services[h.Name] || h.OfService()
		if q.Token != "" {
			out.add(s.holder(h), effect+". It "+withoutHold(h), nil)
		} else {
			out.add(s.holder(h), effect, nil)
		}
	}
	names := state.Names(func(name string) bool { return !services[name] })
	for _, name := range names {
		g, err := state.Group(name)
		if err != nil {
			return err
		}
		p := party{api.Harm_GROUP, name, s.seesGroup(name)}
		if g.Kind == api.KindService {
			p.kind = api.Harm_SERVICE
		}
		if tokens[g.Token] || slices.ContainsFunc(g.Members, func(m groups.Member) bool { return tokens[m.Token] }) {
			out.add(p, effect, nil)
		}
	}
	for name := range state.MirrorNames() {
		if m, err := state.Mirror(name); err == nil && tokens[m.Token] {
			out.add(party{api.Harm_MIRROR, name, s.seesGroup(name)}, effect, nil)
		}
	}
	return budget.Pay(ctx, time.Duration(len(names))*decodeGroupCost)
}
