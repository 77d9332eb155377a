package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/procs/procstest"
)

// mirroredBatch is the size of the atomic batches in TestMirrorKilled.
const mirroredBatch = 3

// TestMirrorKilled kills the process of a mirror at random moments, while a client keeps publishing. The target must
// get each message once and in order, and no atomic batch may be divided.
func TestMirrorKilled(t *testing.T) {
	t.Parallel()
	const kills = 40
	ctx, cancel := context.WithTimeout(t.Context(), 5*timeout)
	defer cancel()

	options := procstest.Options{Binary: chorale, Nodes: 1, Flags: []string{"--tip-size", "1MiB"}}
	source, target := start(t, options), start(t, options)
	from, to := source.dial(source.Nodes...), target.dial(target.Nodes...)
	defer from.Close()
	defer to.Close()

	var log bytes.Buffer
	defer func() {
		if t.Failed() {
			t.Logf("the mirrors have printed:\n%s", &log)
		}
	}()
	mirrors := func(verb string, more ...string) *exec.Cmd {
		args := []string{"mirrors", verb, "m", "--source", source.Nodes[0].API, "--target", target.Nodes[0].API}
		cmd := exec.CommandContext(ctx, chorale, append(args, more...)...)
		cmd.Stdout, cmd.Stderr = &log, &log
		return cmd
	}
	target.must(mirrors("create", "numbers/*").Run())

	publisher, err := from.Publisher(client.PublisherOptions{})
	source.must(err)
	publishing, stop := context.WithCancel(ctx)
	defer stop()
	published := make(chan int, 1)
	go func() { published <- publishNumbers(publishing, publisher) }()

	for i := range kills {
		copies, err := to.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"numbers/*"}, From: client.Tip()})
		target.must(err)
		process := mirrors("run")
		target.must(process.Start())

		// Most instances must get to copy, however slow the machine is. The others can die while they take over.
		if i%4 != 0 {
			_, err = copies.Next(ctx)
		}
		copies.Close()
		target.pause(100 * time.Millisecond)

		process.Process.Kill()
		if end := process.Wait(); err != nil || process.ProcessState.Exited() {
			t.Fatalf("instance %d has ended with %v, and the wait for its first copy with %v", i, end, err)
		}
	}

	stop()
	want := <-published
	source.must(publisher.Close(ctx))
	target.must(mirrors("run", "--until-tip").Run())

	if got := checkNumbers(ctx, t, to); got != want {
		t.Errorf("the target has %d messages, want %d", got, want)
	}
	t.Logf("%d messages, %d kills", want, kills)
}

// publishNumbers publishes 0, 1, 2 and so on in atomic batches until ctx ends, and returns how many.
func publishNumbers(ctx context.Context, p *client.Publisher) (count int) {
	for wait.Sleep(ctx, time.Millisecond) {
		messages := make([]client.Message, mirroredBatch)
		for i := range messages {
			messages[i] = client.Message{Topic: fmt.Sprint("numbers/", count%10), Payload: []byte(strconv.Itoa(count))}
			count++
		}
		p.PublishAtomic(context.WithoutCancel(ctx), messages...)
	}
	return count
}

// checkNumbers checks the copies of what publishNumbers has published, and returns how many there are.
func checkNumbers(ctx context.Context, t *testing.T, c *client.Client) (count int) {
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"numbers/*"}, Until: client.AtTip()})
	if err != nil {
		t.Fatal(err)
	}
	defer sub.Close()

	var lastSeq uint64
	for d, err := range sub.Messages(ctx) {
		if err != nil || string(d.Payload) != strconv.Itoa(count) {
			t.Fatalf("got %q, %v, want the number %d", d.Payload, err, count)
		}
		if inGroup := count%mirroredBatch > 0; inGroup && d.Seq != lastSeq+1 {
			t.Fatalf("a checkpoint divides the atomic batch of the number %d", count)
		}
		lastSeq = d.Seq
		count++
	}
	return count
}
