// Package harms finds whom a destructive call would harm: groups, services, mirrors and backups. All previews use it.
// Package service checks the caller's rights, and says whom the caller may know of.
package harms

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/groups"
	"chorale/node/groups/lag"
	"chorale/node/holds"
	"chorale/raftfsm"
)

const (
	// countWait is how long a preview counts messages. After that, it names all readers that may be harmed.
	countWait = 3 * time.Second
	// maxHarms is how many harms a preview names.
	maxHarms = 1000
)

// Preview collects the harms of one call. Set its exported fields, call one of its Add methods, and then List.
type Preview struct {
	Groups    groups.State
	Registers raftfsm.Registers
	Backups   []raftfsm.Backup
	Policy    *access.Policy

	// Token is the caller's. The functions report whether it may know of a group, and of a hold.
	Token     *access.Token
	SeesGroup func(name string) bool
	SeesHold  func(holds.Hold) bool

	named  []*api.Harm
	others [api.Harm_BACKUP + 1]int
}

// party is a group, service, mirror or backup.
type party struct {
	kind    api.Harm_Kind
	name    string
	visible bool // the caller may know of it
}

func (v *Preview) holder(h holds.Hold) party {
	return party{api.Harm_Kind(api.Harm_Kind_value[strings.ToUpper(string(h.Kind))]), h.Name, v.SeesHold(h)}
}

// allHolds is holds.All, but charges the caller.
func (v *Preview) allHolds(ctx context.Context) ([]holds.Hold, error) {
	all, err := holds.All(v.Registers)
	if err != nil {
		return nil, err
	}
	return all, nil
}

// add notes a harm. The effect completes a sentence that begins with the party. The messages can be nil.
func (v *Preview) add(p party, effect string, messages *api.Amount) {
	if !p.visible || len(v.named) >= maxHarms {
		v.others[p.kind]++
		return
	}
	text := fmt.Sprintf("the %s %s %s", strings.ToLower(p.kind.String()), p.name, effect)
	v.named = append(v.named, &api.Harm{Kind: p.kind, Name: p.name, Text: text, Messages: messages})
}

// List returns the harms. It only counts the parties that the caller may not know of.
func (v *Preview) List() []*api.Harm {
	out := v.named
	for i, n := range v.others {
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

// Removal describes the messages that a deletion or a retention policy would remove. The caller administers its filter,
// and may therefore count them.
type Removal struct {
	Filter  string
	Through uint64 // the last seq, or 0 if nothing is removed now
	// If none of these is set, the messages expire.
	Deletes, Erases, Replaces bool
}

func (r Removal) concerns(filters []string) bool {
	return slices.ContainsFunc(filters, func(f string) bool { return topic.Overlap(f, r.Filter) }) || r.dropsFiles()
}

// dropsFiles reports whether r is the policy of the whole stream, which also removes reserved topics.
func (r Removal) dropsFiles() bool { return !r.Deletes && r.Filter == retention.WholeStream }

// assessment finds the harms of a removal.
type assessment struct {
	*Preview
	Removal
	survey *lag.Survey
	admit  lag.Admitter
}

// AddRemoval adds those whom a removal would harm.
func (v *Preview) AddRemoval(ctx context.Context, r Removal, survey *lag.Survey, admit lag.Admitter) error {
	limited, cancel := context.WithTimeout(ctx, countWait)
	defer cancel()
	a := assessment{v, r, survey, admit}
	all, err := v.allHolds(ctx)
	if err != nil {
		return err
	}
	services := map[string]bool{}
	for _, h := range all {
		if h.Kind == holds.Service {
			services[h.Name] = true
			a.addService(limited, h)
		} else {
			a.addMirror(limited, h)
		}
	}
	for _, name := range v.Groups.Names(func(name string) bool { return !services[name] }) {
		g, slots, err := v.Groups.WithSlots(name)
		if err != nil {
			return err
		}
		p := party{api.Harm_GROUP, name, v.SeesGroup(name)}
		a.addUnread(limited, p, lag.GroupOf(g, slots), "hasn't handled %s of them")
		a.addLetters(limited, p, g)
	}
	if r.Erases {
		v.addBackups(func(b raftfsm.Backup) bool { return b.Pin != "" }, "may need objects that the erasure "+
			"deletes. Take it again when the erasure is purging. After --keep-old-objects, it can't be restored")
	}
	return ctx.Err()
}

// AddEvent adds those who would remove their own copies at a deletion that matches no topic.
func (v *Preview) AddEvent(ctx context.Context, filter string) error {
	const effect = "gets the deletion, and removes any copies that it still has"
	all, err := v.allHolds(ctx)
	if err != nil || topic.Reserved(filter) {
		return err
	}
	r := Removal{Filter: filter, Deletes: true}
	for _, h := range all {
		if !h.Keeps && r.concerns(h.Filters) {
			v.add(v.holder(h), effect, nil)
		}
	}
	names := v.Groups.Names(func(string) bool { return true })
	for _, name := range names {
		if g, err := v.Groups.Group(name); err == nil && g.Deletions && g.Kind != api.KindService && r.concerns(g.Filters) {
			v.add(party{api.Harm_GROUP, name, v.SeesGroup(name)}, effect, nil)
		}
	}
	return nil
}

// addUnread adds a reader if the removal takes messages after its positions, and reports whether it does. The effect
// has a %s for their number.
func (a *assessment) addUnread(ctx context.Context, p party, g lag.Group, effect string) bool {
	if a.Through == 0 || !a.concerns(g.Filters) {
		return false
	}
	within, until := a.Filter, slices.Repeat([]uint64{a.Through}, len(g.Slots))
	if a.dropsFiles() {
		within = ""
	}
	n, err := a.survey.Count(ctx, g, within, until, a.admit(ctx, []string{a.Filter}))
	switch {
	case err != nil:
		a.add(p, "may need some of them: a quota or a lack of time has prevented the count", nil)
	case n.High == 0:
		return false
	case a.Replaces:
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
func (a *assessment) addLetters(ctx context.Context, p party, g groups.Group) {
	l, err := a.Groups.Letters(g.Name)
	if err != nil || l.Waiting == 0 {
		return
	}
	waiting := lag.Group{
		Filters: groups.LetterFilters(g.Filters, l.Roots...),
		Slots:   []lag.Slot{{Position: verify.Position{Seq: l.ClosedThrough}}},
	}
	if !a.addUnread(ctx, p, waiting, "may lose %s of its waiting dead letters") && a.Deletes && a.concerns(g.Filters) {
		a.add(p, "has dead letters, and loses any that are of these topics", nil)
	}
}

// afterPassed returns a group that has handled what a holder no longer needs.
func afterPassed(h holds.Hold) lag.Group {
	return lag.Group{Filters: h.Filters, Slots: []lag.Slot{{Position: verify.Position{Seq: h.Passed}}}}
}

func (a *assessment) addService(ctx context.Context, h holds.Hold) {
	p, effect := a.holder(h), "needs %s of them to restart, and would then wait for chorale groups skip"
	switch {
	case h.Revoked(a.Policy):
	case a.Deletes:
		effect = "needs %s of them to restart. They are kept for it until it has applied the deletion, " +
			"but not beyond the hold-deadline"
	case a.Replaces:
		effect = "needs %s of them to restart. Replaced ones are kept for it, but not beyond the hold-deadline"
	}
	switch {
	case a.Through > 0 && topic.Overlap(a.Filter, topic.OfService(h.Name, "*")),
		a.dropsFiles() && h.Passed > 0 && h.Passed <= a.Through:
		a.add(p, "may lose its snapshots, and with them its state", nil)
	case a.addUnread(ctx, p, afterPassed(h), effect):
	case a.Replaces && a.concerns(h.Filters):
		a.add(p, "reads these topics. Replaced messages stay until its snapshots have passed them", nil)
	}
}

// addMirror adds a mirror that reads this cluster. Its position is in its target, and can be later than its hold.
func (a *assessment) addMirror(ctx context.Context, h holds.Hold) {
	switch p := a.holder(h); {
	case !a.concerns(h.Filters) || a.Through == 0 && !a.Erases:
	case a.Deletes && !h.Keeps:
		a.add(p, "deletes its copies in its target, too", nil)
	case a.Erases:
		a.add(p, "keeps its copies, and misses those that it hasn't made yet", nil)
	case a.Deletes || a.Replaces:
		a.addUnread(ctx, p, afterPassed(h), "may not have copied %s of them")
	default:
		a.addUnread(ctx, p, afterPassed(h), "may not have copied %s of them, and would then stop")
	}
}

func (v *Preview) addBackups(harmed func(raftfsm.Backup) bool, effect string) {
	for _, b := range v.Backups {
		if harmed(b) {
			v.add(party{api.Harm_BACKUP, b.Place, v.Token.Operates()}, effect, nil)
		}
	}
}

// AddUnpinned adds the backup that has a pin. The pin can also be named by the backup's place.
func (v *Preview) AddUnpinned(pin string) {
	v.addBackups(func(b raftfsm.Backup) bool { return b.Pin == pin || b.Pin != "" && b.Place == pin }, "becomes unusable")
}

// AddDeletedGroup adds a group that would be deleted.
func (v *Preview) AddDeletedGroup(g groups.Group) error {
	name := g.Name
	if g.Deletions && g.Kind != api.KindService || len(g.Missed) > 0 {
		v.add(party{api.Harm_GROUP, name, true}, "may have copies, which erasures no longer wait for or name", nil)
	}
	if l, _ := v.Groups.Letters(name); l.Waiting > 0 {
		v.add(party{api.Harm_GROUP, name, true}, "has dead letters, which can't be retried afterwards", nil)
	}
	list, err := holds.Named(v.Registers, name)
	if slices.ContainsFunc(list, holds.Hold.OfService) {
		v.add(party{api.Harm_SERVICE, name, true},
			"loses its snapshots and its hold. If it starts again, it could repeat or skip outputs", nil)
	} else {
		v.add(party{api.Harm_GROUP, name, true},
			"loses its positions. A new group with this name would start over, and could repeat or skip messages", nil)
	}
	return err
}

// AddDeletedHolds adds the holders of the chosen holds with a name.
func (v *Preview) AddDeletedHolds(name string, chosen func(holds.Hold) bool) error {
	if err := holds.CheckName(name); err != nil {
		return err
	}
	list, err := holds.Named(v.Registers, name)
	for _, h := range list {
		if chosen(h) {
			v.add(v.holder(h), withoutHold(h), nil)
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
func (v *Preview) lockedOut(q *api.PreviewRemovalRequest) (tokens map[access.ID]bool, effect string) {
	tokens = map[access.ID]bool{}
	certified := v.Policy.ByCertificate(q.Certificate)
	for _, t := range v.Policy.Tokens(v.Token) { // parents come before their children
		tokens[t.ID] = t.Name == q.Rotation || t.Name == q.Token || q.Token != "" && tokens[t.Parent]
	}
	switch {
	case q.Token != "":
		return tokens, "stops until it has another token"
	case q.Rotation != "":
		return tokens, "stops until it has the new secret"
	case certified != nil:
		_, visible := tokens[certified.ID]
		tokens[certified.ID] = visible || v.Token.Operates()
	}
	return tokens, "has the rights of the certificate " + q.Certificate + ", and stops if it uses that one"
}

// AddLockedOut adds the services, mirrors and groups whose last token a revocation or a rotation would end.
func (v *Preview) AddLockedOut(ctx context.Context, q *api.PreviewRemovalRequest) error {
	tokens, effect := v.lockedOut(q)
	all, err := v.allHolds(ctx)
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
			v.add(v.holder(h), effect+". It "+withoutHold(h), nil)
		} else {
			v.add(v.holder(h), effect, nil)
		}
	}
	names := v.Groups.Names(func(name string) bool { return !services[name] })
	for _, name := range names {
		g, err := v.Groups.Group(name)
		if err != nil {
			return err
		}
		p := party{api.Harm_GROUP, name, v.SeesGroup(name)}
		if g.Kind == api.KindService {
			p.kind = api.Harm_SERVICE
		}
		if tokens[g.Token] || slices.ContainsFunc(g.Members, func(m groups.Member) bool { return tokens[m.Token] }) {
			v.add(p, effect, nil)
		}
	}
	return nil
}
