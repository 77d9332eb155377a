package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"chorale/client"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

const (
	// mirrorDelay is added to each direction between the mirror and its target. So the requests of a mirror still
	// arrive after its death.
	mirrorDelay = 50 * time.Millisecond
	// groupHeader has the same value in all messages of an atomic group of the Go publisher.
	groupHeader = "group"
	// fencedCode is the exit code of a mirror when another one has taken over.
	fencedCode = 3
)

// comparedFilters match the copies that nobody erases.
var comparedFilters = []string{liveTopics + "**", largeTopics + "**"}

func (r *rig) linkTarget(context.Context) (err error) {
	r.link, err = net.Listen("tcp", "127.0.0.1:0")
	if err == nil {
		go procs.Delay(r.link, r.target.Nodes[0].API, mirrorDelay)
	}
	return err
}

// startMirror starts a mirror, which takes over from any other one.
func (r *rig) startMirror(context.Context) error {
	cmd := exec.Command(r.binary, slices.Concat([]string{"mirror", "long/mirror"}, comparedFilters, []string{
		customerTopics + "**", "--group", "long/mirror", "--json",
		"--source", strings.Join(addresses(r.cluster, apiOf), ","), "--source-tls-ca", caOf(r.cluster),
		"--target", r.link.Addr().String(), "--target-tls-ca", caOf(r.target),
	})...)
	cmd.Env = append(r.environment(""),
		"CHORALE_SOURCE_TOKEN="+r.tokens["mirror"], "CHORALE_TARGET_TOKEN="+r.tokens["target"])
	c, err := r.spawn("mirror.log", cmd)
	if err != nil {
		return err
	}
	r.mirror = c
	r.sampler.watch("mirror", cmd.Process.Pid)
	return nil
}

func (r *rig) killMirror(ctx context.Context) error {
	r.mirror.stopping.Store(true)
	if err := r.mirror.cmd.Process.Kill(); err != nil {
		return err
	}
	<-r.mirror.exited
	return r.startMirror(ctx)
}

// replaceMirror starts a second mirror, and waits until the first has noticed that. A paused one continues only after
// the second has stored messages.
func (r *rig) replaceMirror(ctx context.Context, paused bool) error {
	old := r.mirror
	defer old.cmd.Process.Kill()
	old.stopping.Store(true)
	if paused {
		if err := old.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
			return err
		}
	}
	if err := r.startMirror(ctx); err != nil {
		return err
	}
	if paused {
		if err := errors.Join(r.awaitProgress(ctx), old.cmd.Process.Signal(syscall.SIGCONT)); err != nil {
			return err
		}
	}
	wait.For(ctx, old.exited)
	if !wait.Closed(old.exited) {
		return errors.New("the first mirror still runs")
	}
	if state := old.cmd.ProcessState; state.ExitCode() != fencedCode {
		return fmt.Errorf("the first mirror has ended with %v, want the code %d", state, fencedCode)
	}
	return nil
}

// compareMirror reads both clusters side by side. The target must have exactly the matching messages, in order.
func (r *rig) compareMirror(ctx context.Context, t *tally) error {
	source, err := r.dial(r.cluster, r.tokens["mirror"])
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := r.dial(r.target, r.tokens["target"])
	if err != nil {
		return err
	}
	defer target.Close()
	originals, err := source.Subscribe(ctx, client.SubscribeOptions{Filters: comparedFilters})
	if err != nil {
		return err
	}
	// The prices are in the same atomic groups, but the mirror must leave them out.
	copies, err := target.Subscribe(ctx, client.SubscribeOptions{Filters: append(comparedFilters, priceTopics+"**")})
	if err != nil {
		return err
	}
	var previous client.Delivery
	for {
		copied, err := copies.Next(ctx)
		if err != nil {
			return err
		}
		original, err := originals.Next(ctx)
		if err != nil {
			return err
		}
		if err := checkCopy(original, copied, previous); err != nil {
			return err
		}
		if previous = copied; strings.HasPrefix(copied.Topic, liveTopics) {
			t.add(copied.Payload)
		} else {
			r.did("copy of a large group's message", 1)
		}
	}
}

// checkCopy compares a copy with its original, and with the previous copy. The messages of one commit have the same
// time in the target, so an atomic group with two times was divided.
func checkCopy(original, copied, previous client.Delivery) error {
	origin, _ := copied.Origin()
	if copied.Topic != original.Topic || !bytes.Equal(copied.Payload, original.Payload) ||
		!slices.Equal(ownHeaders(copied), ownHeaders(original)) ||
		origin.Seq != original.Seq || !origin.Time.Equal(original.Time) {
		return fmt.Errorf("seq %d of the target is %s %q, want the copy of seq %d in %s",
			copied.Seq, copied.Topic, copied.Headers, original.Seq, original.Topic)
	}
	group := groupOf(copied)
	if group != "" && group == groupOf(previous) && (!copied.Time.Equal(previous.Time) || copied.Seq != previous.Seq+1) {
		return fmt.Errorf("the atomic group %s was divided before seq %d of the target", group, copied.Seq)
	}
	return nil
}

// ownHeaders returns the headers that the publisher has set.
func ownHeaders(d client.Delivery) (all []string) {
	for _, h := range d.Headers {
		if !strings.HasPrefix(h.Key, "chorale-") && h.Key != message.ClaimedPublisherHeader {
			all = append(all, h.Key, string(h.Value))
		}
	}
	return all
}

func groupOf(d client.Delivery) string { return client.Carrier{Headers: &d.Headers}.Get(groupHeader) }
