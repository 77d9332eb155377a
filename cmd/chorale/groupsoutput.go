package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"chorale/api"
	"chorale/cmd/internal/cli"
	"chorale/internal/human"
)

// This file formats the text output of "chorale groups list" and "chorale groups show". The lag of a group is the
// messages that it hasn't handled. The node reports it as an estimate with bounds, which are equal if it is exact.

// lossNotes follow the state in a list.
var lossNotes = map[api.Lag_Loss]string{
	api.Lag_SOON:     ", messages expire soon",
	api.Lag_POSSIBLE: ", messages may be lost",
	api.Lag_CERTAIN:  ", messages lost",
}

// messagesText returns a text such as "1 message" or "about 1,200 messages".
func messagesText(a *api.Amount) string {
	if a.Low == a.High {
		return cli.Plural(a.Estimate, "message")
	}
	return "about " + cli.Plural(a.Estimate, "message")
}

// roughly formats a duration with its two largest units, such as 3d4h or 5m10s.
func roughly(d time.Duration) string {
	const day = 24 * time.Hour
	switch hours := d % day / time.Hour; {
	case d >= day && hours > 0:
		return fmt.Sprintf("%dd%dh", d/day, hours)
	case d >= day:
		return fmt.Sprintf("%dd", d/day)
	case d >= time.Hour:
		return cli.DurationString(d.Truncate(time.Minute))
	case d >= time.Second:
		return cli.DurationString(d.Truncate(time.Second))
	}
	return "<1s"
}

// lagColumns returns the columns LAG and AGE.
func lagColumns(l *api.Lag) string {
	if l == nil {
		return "?\t?"
	}
	if l.Messages.High == 0 {
		return "0\t-"
	}

	count := cli.Count(l.Messages.Estimate)
	age := roughly(l.Age.AsDuration())
	if l.Messages.Low != l.Messages.High {
		count = "~" + count
	}
	if l.AgeEstimated {
		age = "~" + age
	}
	return count + "\t" + age
}

func printGroups(w io.Writer, groups []*api.Group) error {
	t := cli.Table(w)
	fmt.Fprintln(t, "GROUP\tSLOTS\tMEMBERS\tLAG\tAGE\tSTATE")
	for _, g := range groups {
		state := enumText(g.State) + lossNotes[g.Lag.GetLoss()]
		fmt.Fprintf(t, "%s\t%d\t%d\t%s\t%s\n", g.Name, len(g.Slots), len(g.Members), lagColumns(g.Lag), state)
	}
	return t.Flush()
}

func printGroup(w io.Writer, g *api.Group) error {
	t := cli.Table(w)
	fmt.Fprintf(t, "group\t%s\nfilters\t%s\n", g.Name, strings.Join(g.Filters, ", "))
	if len(g.Slots) > 1 && g.KeyLevels > 0 {
		fmt.Fprintf(t, "key\tthe first %s of a topic\n", cli.Plural(g.KeyLevels, "level"))
	} else if len(g.Slots) > 1 {
		fmt.Fprintln(t, "key\tthe whole topic")
	}

	if g.Lag == nil {
		fmt.Fprintf(t, "lag\tunknown: %s\n", g.LagError)
	} else {
		fmt.Fprintf(t, "state\t%s\nlag\t%s\n", stateText(g), lagText(g.Lag))
		for _, line := range retentionLines(g.Lag) {
			fmt.Fprintf(t, "retention\t%s\n", line)
		}
	}
	if len(g.DeadLetters.GetTopics()) > 0 {
		fmt.Fprintf(t, "dead letters\t%s\n", deadLettersText(g.DeadLetters))
	}
	printBlockers(t, g)

	names := map[string]string{}
	for _, m := range g.Members {
		names[m.Id] = cmp.Or(m.Name, m.Id)
	}

	fmt.Fprintln(t, "\nSLOT\tMEMBER\tAT SEQ\tMOVED\tLAG\tAGE")
	for i, s := range g.Slots {
		fmt.Fprintf(t, "%d\t%s\t%s\t%s ago\t%s\n", i, cmp.Or(names[s.Owner], "-"), cli.Count(s.Seq),
			roughly(time.Since(s.Moved.AsTime())), lagColumns(s.Lag))
	}

	if len(g.Members) > 0 {
		fmt.Fprintln(t, "\nMEMBER\tNODE\tJOINED\tSLOTS")
	}
	for _, m := range g.Members {
		slots := cmp.Or(strings.Trim(fmt.Sprint(m.Slots), "[]"), "standby")
		if m.Differs {
			slots += ": it asks for other filters or key levels than the group has"
		}
		fmt.Fprintf(t, "%s\t%s\t%s ago\t%s\n", names[m.Id], m.NodeId, roughly(time.Since(m.Joined.AsTime())), slots)
	}
	return t.Flush()
}

// stateText explains the state of a group whose lag is known.
func stateText(g *api.Group) string {
	switch g.State {
	case api.Group_IDLE:
		return "idle: no member runs, and there is nothing to do"
	case api.Group_STOPPED:
		if g.Lag.Messages.High == 0 {
			return "stopped: the group has unhandled deletion events, but no member runs"
		}
		return "stopped: the group has unhandled messages, but no member runs"
	case api.Group_STUCK:
		if blockedSlots(g) > 0 {
			return "stuck: fix the cause, or run chorale groups skip " + human.Argument(g.Name)
		}
		return fmt.Sprintf("stuck: %s hasn't moved for %s; check its member",
			stalledSlot(g), roughly(g.Lag.Stalled.AsDuration()))
	case api.Group_DEAD_LETTERS:
		return "dead_letters: see chorale groups dead-letters list " + human.Argument(g.Name)
	case api.Group_BEHIND:
		return "behind: the members make progress, but haven't caught up"
	default:
		return enumText(g.State)
	}
}

// stalledSlot names the slot that has been stalled for the longest time.
func stalledSlot(g *api.Group) string {
	for i, s := range g.Slots {
		if s.Lag != nil && s.Lag.Stalled.AsDuration() == g.Lag.Stalled.AsDuration() {
			return fmt.Sprint("slot ", i)
		}
	}
	return "a slot"
}

func lagText(l *api.Lag) string {
	if l.Messages.High == 0 {
		return "none"
	}

	text := messagesText(l.Messages)
	if l.Messages.Low != l.Messages.High {
		text += fmt.Sprintf(" (%s to %s)", cli.Count(l.Messages.Low), cli.Count(l.Messages.High))
	}
	if l.AgeEstimated {
		return fmt.Sprintf("%s; the oldest is up to about %s old", text, roughly(l.Age.AsDuration()))
	}
	return fmt.Sprintf("%s; the oldest is seq %s, and %s old", text, cli.Count(l.OldestSeq), roughly(l.Age.AsDuration()))
}

// retentionLines says what retention does to the unhandled messages, and what the user can do.
func retentionLines(l *api.Lag) (lines []string) {
	const skip = " To continue without them, use chorale groups skip."
	switch l.Loss {
	case api.Lag_CERTAIN:
		return []string{"WARNING: messages were deleted before the group handled them." + skip}
	case api.Lag_POSSIBLE:
		return []string{"WARNING: messages may have been deleted before the group handled them." + skip}
	case api.Lag_SOON:
		lines = append(lines, fmt.Sprintf("WARNING: the policy for %s will soon delete unhandled messages. "+
			"Let the group catch up, or raise the limit with chorale retention set.", l.Policy))
	}

	switch {
	case l.ExpiresIn.AsDuration() > 0:
		lines = append(lines, "an unhandled message can expire in "+roughly(l.ExpiresIn.AsDuration()))
	case l.ExpiresIn != nil:
		lines = append(lines, "an unhandled message can expire at any moment")
	}
	return lines
}
