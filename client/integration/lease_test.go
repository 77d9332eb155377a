package integration

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/wait"
)

// TestLeaseInRandomOrder calls the methods of leases in a random order, with several subscriptions open at once. Each
// input must get exactly one output, and a commit may be refused only if it would break that rule.
func TestLeaseInRandomOrder(t *testing.T) {
	s := newShop(t)
	s.order(0, leaseInputs)

	const programs = 18
	wait.All(func(run func()) { go run() }, programs, func(seed int) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			p := &leaseProgram{
				t: t, c: s.c, name: fmt.Sprint("random/", seed), random: rand.New(rand.NewPCG(uint64(seed), 0)),
				naming: naming(seed) % namings,
			}
			// The program can't cope with a lost lease, so a busy machine must not cause one.
			group := client.GroupOptions{Name: p.name, Filters: []string{"orders/**"}, Timeout: 10 * time.Minute}
			for !t.Failed() && p.stored(s.ctx) < leaseInputs {
				must.OK(t, s.c.JoinGroup(s.ctx, group, p.work))
			}
		})
	})
}

const leaseInputs = 40

// naming says how a program sets Message.Input.
type naming int

const (
	ownInput    naming = iota
	newestInput        // of the commit, as for an output that sums up several inputs
	noInput
	namings
)

// leaseProgram is a member that copies the numbers below leaseInputs. It never leaves out an input that it has read,
// but it has no other discipline.
type leaseProgram struct {
	t      *testing.T
	c      *client.Client
	name   string // of the group, and of the topic for its outputs
	random *rand.Rand
	naming naming

	lease     *client.Lease
	readers   []*leaseReader // those of earlier leases stay open
	uncertain *leaseReader   // its last commit has an unknown outcome
	calls     []string       // for the report of a failure
}

// leaseReader is a subscription, with the inputs that the program has read from it and not committed.
type leaseReader struct {
	sub    *client.Subscription
	inputs []client.Delivery
	done   bool // it has returned the last input
}

func (p *leaseProgram) work(ctx context.Context, lease *client.Lease) error {
	p.lease, p.uncertain, p.calls = lease, nil, nil
	p.subscribe(ctx)

	for range 40 {
		if p.t.Failed() {
			break
		}

		r := p.readers[max(len(p.readers)-1-p.random.IntN(3), 0)]
		switch n := p.random.IntN(20); {
		case n < 8:
			p.read(ctx, r)
		case n < 12:
			p.commit(ctx, r)
		case n < 14:
			p.commitWithoutAnswer(ctx, r)
		case n < 15:
			p.commitWithConflict(ctx, r)
		case n < 17:
			p.subscribe(ctx)
		case n < 18 && p.naming == ownInput: // otherwise, nothing can check the outputs of such a subscription
			sub := must.Get(p.c.Subscribe(ctx, client.SubscribeOptions{From: client.Resume(lease.Position)}))
			p.add(sub, "Client.Subscribe")
		case n < 19:
			err := lease.Commit(ctx, lease.Position)
			p.note("Commit of the lease's own position: %v", err)
		default:
			p.check(lease.Fail(ctx, client.Failure{}) == nil, "Fail has failed")
		}
	}
	return nil
}

func (p *leaseProgram) subscribe(ctx context.Context) {
	r := p.add(must.Get(p.lease.Subscribe(ctx, client.SubscribeOptions{})), "Lease.Subscribe")
	uncertain := p.uncertain
	p.uncertain = nil

	stored := p.stored(ctx)
	r.done = stored == leaseInputs
	p.read(ctx, r)
	p.check(len(r.inputs) == 0 || number(r.inputs[0]) == stored, "it doesn't continue after the last commit")

	// Subscribe has decided that commit, but the program doesn't know that, and may repeat it.
	if uncertain != nil && p.random.IntN(2) == 0 {
		p.uncertain = uncertain
		p.commit(ctx, uncertain)
	}
}

func (p *leaseProgram) add(sub *client.Subscription, how string) *leaseReader {
	p.t.Cleanup(sub.Close)
	p.readers = append(p.readers, &leaseReader{sub: sub})
	p.note("%s", how)
	return p.readers[len(p.readers)-1]
}

func (p *leaseProgram) read(ctx context.Context, r *leaseReader) {
	if !r.done && r != p.uncertain {
		d := must.Get(r.sub.Next(ctx))
		r.inputs = append(r.inputs, d)
		r.done = number(d) == leaseInputs-1
	}
}

// isNext reports whether a reader's inputs are known to follow those whose outputs are stored.
func (p *leaseProgram) isNext(ctx context.Context, r *leaseReader) bool {
	return len(r.inputs) > 0 && p.uncertain == nil && number(r.inputs[0]) == p.stored(ctx)
}

// commit must succeed if it repeats an uncertain commit, or else if its inputs are the next ones.
func (p *leaseProgram) commit(ctx context.Context, r *leaseReader) {
	if len(r.inputs) == 0 {
		return
	}
	isNext := p.isNext(ctx, r)

	err := p.send(ctx, r, nil)
	if isNext || r == p.uncertain {
		p.check(err == nil, "a correct commit was refused")
	}
	p.check(err == nil || errors.Is(err, client.ErrInvalid), "the refusal has the wrong kind")
}

// commitWithoutAnswer ends the context of a correct commit, either before it is sent or at about that time.
func (p *leaseProgram) commitWithoutAnswer(ctx context.Context, r *leaseReader) {
	if !p.isNext(ctx, r) {
		return
	}

	brief, cancel := context.WithCancel(ctx)
	defer cancel()
	if p.random.IntN(3) == 0 {
		cancel()
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer cancel()
		_, _ = p.c.Group(ctx, p.name, client.DescribeOptions{}) // a read takes less time than a commit
	}()

	if p.send(brief, r, nil) != nil {
		p.uncertain = r
	}
	<-ended
}

func (p *leaseProgram) commitWithConflict(ctx context.Context, r *leaseReader) {
	if p.isNext(ctx, r) {
		p.check(p.send(ctx, r, new(uint64(1))) != nil, "a wrong condition was accepted")
	}
}

// send commits a copy of each of a reader's inputs. The first copy gets the condition.
func (p *leaseProgram) send(ctx context.Context, r *leaseReader, expected *uint64) error {
	last := r.inputs[len(r.inputs)-1]
	outputs := make([]client.Message, len(r.inputs))
	for i, d := range r.inputs {
		outputs[i] = client.Message{Topic: p.name, Payload: d.Payload}
		switch p.naming {
		case ownInput:
			outputs[i].Input = client.InputID{Topic: d.Topic, Seq: d.Seq}
		case newestInput:
			outputs[i].Input = client.InputID{Topic: last.Topic, Seq: last.Seq}
		}
	}
	outputs[0].ExpectedLastSeq = expected

	err := p.lease.Commit(ctx, last.Position(), outputs...)
	p.note("Commit of %d to %d: %v", number(r.inputs[0]), number(last), err)
	if err == nil {
		r.inputs, p.uncertain = nil, nil
		p.check(p.stored(context.WithoutCancel(ctx)) > number(last), "the outputs are missing")
	}
	return err
}

// stored checks that the outputs are 0, 1, 2 and so on, and counts them.
func (p *leaseProgram) stored(ctx context.Context) int {
	outputs := must.Get(p.c.Load(ctx, p.name, client.LoadOptions{})).Messages
	for i, d := range outputs {
		p.check(number(d) == i, fmt.Sprintf("output %d is a copy of input %d", i, number(d)))
	}
	return len(outputs)
}

func number(d client.Delivery) int { return must.Get(strconv.Atoi(string(d.Payload))) }

func (p *leaseProgram) note(format string, args ...any) {
	p.calls = append(p.calls, fmt.Sprintf(format, args...))
}

func (p *leaseProgram) check(ok bool, problem string) {
	if !ok && !p.t.Failed() {
		p.t.Errorf("%s, after these calls for the newest lease:\n%s", problem, strings.Join(p.calls, "\n"))
	}
}
