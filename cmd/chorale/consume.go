package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/human"
	"chorale/internal/wait"

	"github.com/spf13/cobra"
)

const consumeLong = `Join a consumer group as a member, and print the messages of the slots (partitions) that the
cluster assigns to this member. The command commits its position (offset) in the cluster, so the
next run continues where this one has stopped, on any machine. If several commands use the same
group, they share its slots. A command that gets no slot waits as a standby.

If you give filters, the command creates the group if it doesn't exist. --from, --slots and
--key-levels are the settings of such a new group, and "chorale groups create --help" explains
them. The command never changes the settings of an existing group.

Delivery is at-least-once: the command writes messages first, and commits their position
afterwards. After a crash or a broken pipe, the next member may repeat messages. On Linux, a message
in a pipe counts as handled once the other program has read it, and the command fails if that
program exits earlier. Use --limit instead of "| head", which reads more than it prints.

A program behind a pipe reads ahead, so it loses the messages that it has read if it crashes. To
lose none, append the output to a file and process that, or handle the messages with a client
library, which commits after your handler.

The messages of one slot are printed in order. Messages of different slots can be interleaved in
any order. See "chorale subscribe --help" for the output formats.

If retention has deleted messages before the group has handled them, their slot stops until you
accept the loss with "chorale groups skip". With --until-tip, the command fails instead. With
--allow-gaps, it prints a warning and continues.`

const (
	// lastCommitWait is how long the command tries to commit after it was asked to stop.
	lastCommitWait = 5 * time.Second
	// For --until-tip, the command looks at the group after pauses that double from firstLook to lastLook.
	firstLook, lastLook = 20 * time.Millisecond, time.Second
)

type consumeCmd struct {
	cli.Connection
	groupFlags
	member    string
	untilTip  bool
	allowGaps bool
	limit     uint64
	output    cli.Choice
	json      bool

	stop context.CancelFunc // ends the membership

	// mu guards the other fields, and both outputs.
	mu      sync.Mutex
	stdout  io.Writer
	stderr  io.Writer
	out     *bufio.Writer
	expired func(client.Gap)
	printed uint64
	leases  int // the number of slots that this member owns
}

func newConsumeCmd() *cobra.Command {
	s := consumeCmd{output: cli.Choice{Value: formatText, Allowed: []string{formatText, formatJSON, formatRaw}}}
	cmd := &cobra.Command{
		Use: "consume NAME [FILTER...]", Short: "Print messages as a member of a group", Long: consumeLong,
		Example: "  chorale groups consume shop/audit 'shop/**' --until-tip >> shop.log\n" +
			"  chorale groups consume shop/billing --limit 1 --json",
		Args: nameAndFilters(0), ValidArgsFunction: nameThenTopics(&s.Connection), RunE: s.Connected(s.run),
	}

	s.AddFlags(cmd)
	s.groupFlags.add(cmd)
	f := cmd.Flags()
	f.StringVar(&s.member, "member", "", "`name` of this member in chorale groups show (default HOST:PID)")
	f.BoolVar(&s.untilTip, "until-tip", false, "exit when the group has handled all existing messages")
	f.BoolVar(&s.allowGaps, "allow-gaps", false, "warn and continue if retention has deleted unread messages")
	f.Uint64VarP(&s.limit, "limit", "n", 0, "stop after this `number` of messages; 0 means never")
	f.VarP(&s.output, "output", "o", "output format")
	f.BoolVar(&s.json, "json", false, "same as --output json")
	cmd.MarkFlagsMutuallyExclusive("json", "output")
	return cmd
}

func (s *consumeCmd) run(cmd *cobra.Command, c *client.Client, args []string) error {
	if s.json {
		s.output.Value = formatJSON
	}
	if len(args) == 1 && s.from.IsSet() {
		return cli.Usagef("--from only applies to a new group, so add filters to create one. To move a group, " +
			"use chorale groups seek")
	}

	ctx, errs := cmd.Context(), cmd.ErrOrStderr()
	o := s.options(args)
	// A group usually follows the filters and slots of its members. This command is refused instead, so that it can't
	// change an application's group.
	o.KeepLayout = true
	group, err := openGroup(ctx, c, o)
	if err != nil {
		return err
	}

	signal.Ignore(syscall.SIGPIPE) // otherwise SIGPIPE kills the program before it leaves the group, and says why
	ctx, s.stop = context.WithCancel(ctx)
	defer s.stop()
	s.stdout = cmd.OutOrStdout()
	s.out = bufio.NewWriterSize(stoppable{cmd.Context(), cmd.OutOrStdout()}, 256<<10)
	s.stderr = errs
	s.expired = printExpired(errs)

	var helpers sync.WaitGroup
	var failed error
	if s.untilTip {
		// This subscription only finds the current end of the stream.
		tip, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: group.Filters, From: client.Tip()})
		if err != nil {
			return err
		}
		end := tip.Position().Seq()
		tip.Close()
		helpers.Go(func() { failed = s.stopAt(ctx, c, errs, group.Name, end) })
	}

	o.Member = s.member
	o.OnWait = cli.Waiting(errs)
	o.OnJoined = sync.OnceFunc(func() { helpers.Go(func() { s.explainSilence(ctx, c, errs, group) }) })
	err = c.JoinGroup(ctx, o, s.work)
	stopped := ctx.Err() != nil
	s.stop()
	helpers.Wait()

	switch {
	case errors.Is(err, client.ErrExpired):
		return adviseGaps(err)
	case errors.Is(err, syscall.EPIPE):
		return errReaderExited
	case stopped && errors.Is(err, context.Canceled):
		err = nil
	}
	if s.untilTip || s.printed < s.limit { // Ctrl-C is only the normal end of a member that runs forever
		return cmp.Or(err, failed, cmd.Context().Err())
	}
	return err
}

// openGroup returns the group, and creates it if the options have filters.
func openGroup(ctx context.Context, c *client.Client, o client.GroupOptions) (client.Group, error) {
	if len(o.Filters) > 0 {
		return c.CreateGroup(ctx, o)
	}
	group, err := c.Group(ctx, o.Name, client.DescribeOptions{})
	if errors.Is(err, client.ErrNoGroup) {
		err = fmt.Errorf("there is no group %s: see chorale groups list, or add filters to create it", o.Name)
	}
	return group, err
}

// explainSilence says why nothing is printed, if the member stands by or the filters match no topic.
func (s *consumeCmd) explainSilence(ctx context.Context, c *client.Client, w io.Writer, group client.Group) {
	if !wait.Sleep(ctx, silence) {
		return
	}

	s.mu.Lock()
	standby := s.leases == 0
	silent := s.printed == 0
	s.mu.Unlock()

	if standby {
		fmt.Fprintf(w, "chorale: standing by: other members have all slots (partitions) of %s, "+
			"so this one gets no messages until a slot is free\n", group.Name)
	} else if silent {
		hintFilters(ctx, c, w, group.Filters)
	}
}

// stopAt stops the member when the group has handled the messages up to a seq. The slots of other members may stay at
// earlier seqs, because they only commit after a message.
func (s *consumeCmd) stopAt(ctx context.Context, c *client.Client, errs io.Writer, name string, end uint64) error {
	defer s.stop()
	reporter := newWaitReporter(errs)
	printedBefore := s.printedSoFar()

	for pause := firstLook; wait.Sleep(ctx, pause); pause = min(2*pause, lastLook) {
		group, err := c.Group(ctx, name, client.DescribeOptions{Lag: true})
		if err != nil && ctx.Err() == nil {
			return err
		}

		unfinished := func(slot client.GroupSlot) bool {
			l := slot.Lag
			handled := l != nil && l.Loss != client.LossCertain && (l.Messages.High == 0 || l.OldestSeq > end)
			return slot.Position.Seq() < end && !handled
		}
		slot := slices.IndexFunc(group.Slots, unfinished)
		if slot < 0 {
			break
		}

		// This member isn't waiting as long as it prints messages.
		if printed := s.printedSoFar(); printed != printedBefore {
			printedBefore = printed
			reporter = newWaitReporter(errs)
		}
		reporter.report(fmt.Sprintf("slot %d hasn't handled all its messages yet: see chorale groups show %s",
			slot, human.Argument(name)))
	}
	return nil
}

func (s *consumeCmd) printedSoFar() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.printed
}

// work prints the messages of a slot, and commits after each batch.
func (s *consumeCmd) work(ctx context.Context, lease *client.Lease) error {
	s.countLeases(1)
	defer s.countLeases(-1)

	// In a rebalance, the member must release the slot. That ends only the reading, so the last commit still works.
	reading, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		wait.For(reading, lease.Releasing())
		stop()
	}()

	err := s.follow(ctx, reading, lease)
	if err == nil { // a member that returns early would leave the group
		<-reading.Done()
	} else if !errors.Is(err, context.Canceled) || reading.Err() == nil {
		return err
	}
	return nil
}

// follow prints and commits until the subscription ends, the limit is reached, or the context "reading" ends.
func (s *consumeCmd) follow(ctx, reading context.Context, lease *client.Lease) error {
	// An accepted gap interrupts the wait for the next batch, so that it is committed at once.
	next := wait.Interruptible{Parent: reading}
	o := client.SubscribeOptions{OnReplaced: s.printExpired}
	if s.untilTip {
		o.Until = client.AtTip()
	}
	if s.allowGaps {
		o.OnExpired = func(e client.Gap) {
			s.printExpired(e)
			next.Interrupt()
		}
	}

	sub, err := lease.Subscribe(reading, o)
	if err != nil {
		return s.stopSlot(ctx, lease, lease.Position, err)
	}
	defer sub.Close()

	for reading.Err() == nil {
		b, err := sub.NextBatch(next.Context())
		switch {
		case err == io.EOF:
			return commitWritten(ctx, lease, sub.Position())
		case errors.Is(err, context.Canceled) && reading.Err() == nil:
			if err := commitWritten(ctx, lease, sub.Position()); err != nil {
				return err
			}
			continue
		case err != nil:
			return s.stopSlot(ctx, lease, sub.Position(), err)
		}

		p, full, err := s.print(ctx, reading, b)
		b.Release()
		if err == nil && p.Seq() > 0 {
			err = commitWritten(ctx, lease, p)
		}
		if err != nil {
			return err
		}

		if full {
			s.stop()
			break // another read would move the subscription's position past messages that weren't written
		}
	}
	return nil
}

// stopSlot acts on the error of a subscription. A gap holds up only its slot, until a skip ends the lease.
func (s *consumeCmd) stopSlot(ctx context.Context, lease *client.Lease, p client.Position, err error) error {
	if !errors.Is(err, client.ErrExpired) || s.untilTip {
		return err
	}

	what := "messages have expired before the group has handled them"
	f := client.Failure{Seq: p.Seq() + 1, Gap: true, Reason: what}
	if e, ok := errors.AsType[*client.GapError](err); ok {
		what = e.Gap.String()
	}

	s.mu.Lock()
	fmt.Fprintf(s.stderr,
		"chorale: slot %d waits: %s. To continue without these messages, run chorale groups skip\n", lease.Slot, what)
	s.mu.Unlock()
	return lease.Fail(ctx, f)
}

// print writes a batch up to the limit, and returns the position after the last written message, or the zero value.
// full reports that --limit is reached.
func (s *consumeCmd) print(ctx, reading context.Context, b *client.Batch) (p client.Position, full bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if reading.Err() != nil { // the slot may have moved while another one was writing
		return p, false, nil
	}

	write := messagePrinter(s.output.Value)
	var last client.Delivery
	for d := range b.All() {
		if s.limit > 0 && s.printed == s.limit {
			break
		}
		if err := write(s.out, d); err != nil {
			return p, false, err
		}
		last = d
		s.printed++
	}

	if last.Seq > 0 {
		p, err = last.Position(), cmp.Or(s.out.Flush(), settle(ctx, s.stdout))
	}
	return p, s.limit > 0 && s.printed == s.limit, err
}

// commitWritten commits a position. If ctx ends, it keeps trying for lastCommitWait.
func commitWritten(ctx context.Context, lease *client.Lease, p client.Position) error {
	patient, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(lastCommitWait, cancel) })()

	err := lease.Commit(patient, p)
	if errors.Is(err, context.Canceled) {
		return fmt.Errorf("the last commit got no answer: the next member may repeat messages of slot %d, "+
			"because its position (offset) may not have been saved", lease.Slot)
	}
	return err
}

func (s *consumeCmd) countLeases(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leases += n
}

func (s *consumeCmd) printExpired(e client.Gap) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expired(e)
}
