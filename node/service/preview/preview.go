// Package preview finds whom a deletion or a retention policy would affect: groups and backups.
// Package service checks the caller's rights, and says whom the caller may know of.
//
// An impact is one sentence for the user who must confirm the change, such as "the group billing hasn't handled 12 of
// them".
package preview

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/groups"
	"chorale/node/groups/lag"
	"chorale/node/monitor"
	"chorale/raftfsm"
)

const (
	// countWait is how long a preview counts messages. After that, it names all readers that may be affected.
	countWait = 3 * time.Second
	// maxImpacts is how many impacts a preview names.
	maxImpacts = 1000
)

// Preview collects the impacts of one call. Set its exported fields, call one of its Add methods, and then List.
type Preview struct {
	Groups  groups.State
	Backups []raftfsm.Backup

	// These fields say which groups the caller may know of, and whether it may know the places of backups.
	SeesBackups bool
	SeesGroup   func(name string) bool

	named  []*api.Impact
	others [api.Impact_BACKUP + 1]int // how many impacts of each kind aren't named
}

// party is a group or a backup.
type party struct {
	kind    api.Impact_Kind
	name    string
	visible bool // the caller may know of it
}

func (v *Preview) group(name string) party { return party{api.Impact_GROUP, name, v.SeesGroup(name)} }

// add notes an impact. The effect completes a sentence that begins with the party. The messages can be nil.
func (v *Preview) add(p party, effect string, messages *api.Amount) {
	if !p.visible || len(v.named) >= maxImpacts {
		v.others[p.kind]++
		return
	}

	text := fmt.Sprintf("the %s %s %s", strings.ToLower(p.kind.String()), p.name, effect)
	v.named = append(v.named, &api.Impact{Kind: p.kind, Name: p.name, Text: text, Messages: messages})
}

// List returns the impacts. It only counts the parties that the caller may not know of.
func (v *Preview) List() []*api.Impact {
	out := v.named
	for i, n := range v.others {
		kind := api.Impact_Kind(i)
		who := "a " + strings.ToLower(kind.String())
		if n > 1 {
			who = fmt.Sprintf("%d %ss", n, strings.ToLower(kind.String()))
		}
		if n > 0 {
			out = append(out, &api.Impact{Kind: kind, Text: who + ", not named here, may be affected: ask an operator"})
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

// assessment finds the impacts of a removal.
type assessment struct {
	*Preview
	Removal
	survey *lag.Survey
	charge lag.Charger
}

// AddRemoval adds those whom a removal would affect.
func (v *Preview) AddRemoval(ctx context.Context, r Removal, survey *lag.Survey, charge lag.Charger) error {
	limited, cancel := context.WithTimeout(ctx, countWait)
	defer cancel()

	a := assessment{v, r, survey, charge}
	for _, name := range v.Groups.Names(func(string) bool { return true }) {
		g, slots, err := v.Groups.WithSlots(name)
		if err != nil {
			return err
		}
		p := v.group(name)
		a.addUnread(limited, p, lag.GroupOf(g, slots), "hasn't handled %s of the messages that would be deleted")
		a.addLetters(limited, p, g)
	}

	if r.Erases {
		v.addBackups(func(b raftfsm.Backup) bool { return b.Pin != "" }, "may need objects that the erasure deletes. "+
			"Take the backup again when chorale erasures list shows the state purging. "+
			"Otherwise it can't be restored once --keep-old-objects has passed")
	}
	return ctx.Err()
}

// AddEvent adds the groups that would remove their own copies at a deletion that matches no topic.
func (v *Preview) AddEvent(filter string) {
	for _, name := range v.Groups.HandlersOf(filter) {
		v.add(v.group(name), "is told about the deletion, and removes any copies that it still has", nil)
	}
}

// addUnread adds a reader if the removal takes messages after its positions, and reports whether it does. The effect
// has a %s for their number.
func (a *assessment) addUnread(ctx context.Context, p party, g lag.Group, effect string) bool {
	if a.Through == 0 || !a.concerns(g.Filters) {
		return false
	}

	within := a.Filter
	until := slices.Repeat([]uint64{a.Through}, len(g.Slots))
	if a.dropsFiles() {
		within = ""
	}

	n, err := a.survey.Count(ctx, g, within, until, a.charge(ctx, []string{a.Filter}))
	switch {
	case err != nil:
		a.add(p, "may have unhandled messages among them: a quota or a lack of time has prevented the count", nil)
	case n.High == 0:
		return false
	case a.Replaces: // the count includes the last messages of each topic, which stay
		n.Low = 0
		a.add(p, fmt.Sprintf(effect, fmt.Sprint("up to ", n.High)), monitor.Amount(n))
	case n.Low != n.High:
		a.add(p, fmt.Sprintf(effect, fmt.Sprint("about ", n.Estimate)), monitor.Amount(n))
	default:
		a.add(p, fmt.Sprintf(effect, fmt.Sprint(n.Estimate)), monitor.Amount(n))
	}
	return true
}

// addLetters adds a group whose waiting dead letters the removal may take.
func (a *assessment) addLetters(ctx context.Context, p party, g groups.Group) {
	l, err := a.Groups.Letters(g.Name)
	if err != nil || l.Waiting == 0 {
		return
	}

	// Count the letters as the lag of a made-up group that reads their topics. None up to ClosedThrough still waits.
	waiting := lag.Group{
		Filters: groups.LetterFilters(g.Filters, l.Roots...),
		Slots:   []lag.Slot{{Position: verify.Position{Seq: l.ClosedThrough}}},
	}
	if !a.addUnread(ctx, p, waiting, "may lose %s of its waiting dead letters") && a.Deletes && a.concerns(g.Filters) {
		a.add(p, "has dead letters, and loses any that are of these topics", nil)
	}
}

func (v *Preview) addBackups(affected func(raftfsm.Backup) bool, effect string) {
	for _, b := range v.Backups {
		if affected(b) {
			v.add(party{api.Impact_BACKUP, b.Place, v.SeesBackups}, effect, nil)
		}
	}
}

// AddUnpinned adds the backup that has a pin. The pin can also be named by the backup's place.
func (v *Preview) AddUnpinned(pin string) {
	hasPin := func(b raftfsm.Backup) bool { return b.Pin == pin || (b.Pin != "" && b.Place == pin) }
	v.addBackups(hasPin, "becomes unusable")
}

// AddDeletedGroup adds a group that would be deleted.
func (v *Preview) AddDeletedGroup(g groups.Group) {
	p := party{api.Impact_GROUP, g.Name, true}
	if g.Deletions || len(g.Missed) > 0 {
		v.add(p, "may have copies of erased messages, which the cluster then no longer tracks", nil)
	}
	if l, _ := v.Groups.Letters(g.Name); l.Waiting > 0 {
		v.add(p, "has dead letters, which can't be retried afterwards", nil)
	}
	v.add(p, "loses its positions. A new group with this name would start over, and could repeat or skip messages", nil)
}
