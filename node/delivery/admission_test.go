package delivery

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/admission"
	"chorale/node/recovery/subscription"
)

func TestCatchingUp(t *testing.T) {
	for _, c := range []struct {
		what          string
		position, end uint64
		full, want    bool
	}{
		{"at the end", 7, 7, false, false},
		{"at the end, after a full read", 7, 7, true, false},
		{"beyond the end of an until-tip", 9, 7, true, false},
		{"follows", 7, 8, false, false},
		{"follows with some lag", 7, 7 + liveLag, false, false},
		{"much is left", 7, 8, true, true},
		{"far behind", 7, 8 + liveLag, false, true},
	} {
		if got := catchingUp(c.position, c.end, c.full); got != c.want {
			t.Errorf("%s: catching up: %v, want %v", c.what, got, c.want)
		}
	}
}

// busyProcessors are never idle while they are locked.
type busyProcessors struct{ sync.Mutex }

func (p *busyProcessors) Idle() int { return 0 }

func (p *busyProcessors) AwaitIdle() {
	p.Lock()
	defer p.Unlock()
}

// subscribeOnBusyNode subscribes to everything after a seq. Once the subscription is open, no processor is idle until
// the callback calls free. It returns the number of delivered messages.
func subscribeOnBusyNode(t *testing.T, r rig, after uint64, onFrame func(messages int, free func())) (total int) {
	processors := new(busyProcessors)
	r.node.Admission = admission.NewQueue(processors)
	free := sync.OnceFunc(processors.Unlock)
	defer free()

	q := &api.SubscribeRequest{
		Filters: []string{"**"}, UntilTip: true, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: after},
	}
	err := r.node.Subscribe(t.Context(), root{}, q, func(f *api.Frame) error {
		if f.Opened != nil {
			processors.Lock()
			return nil
		}
		messages := len(slices.Collect(message.Records(f.RecordBytes())))
		total += messages
		onFrame(messages, free)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return total
}

func TestRecoveryWaitsAndHearsFromItsNode(t *testing.T) {
	r := newRig(t)
	const published = liveLag + 1
	r.Publish("x", slices.Repeat([]string{"a"}, published)...)

	keepAlives := 0
	got := subscribeOnBusyNode(t, r, 0, func(messages int, free func()) {
		switch {
		case messages == 0:
			keepAlives++
		case keepAlives < 2:
			t.Error("the recovery has read without a permit")
		}
		if keepAlives == 2 {
			free()
		}
	})
	if got != published {
		t.Errorf("got %d messages, want %d", got, published)
	}
}

func TestLiveDeliveryNeedsNoPermit(t *testing.T) {
	r := newRig(t)
	r.Publish("x", "a", "a", "a")

	subscribeOnBusyNode(t, r, 2, func(messages int, free func()) {
		if messages != 1 {
			t.Errorf("got a frame with %d messages, want 1", messages)
			free()
		}
	})
}

// TestFullRead checks that a read which the limit has cut short counts as full. So a recovery of few large messages is
// recognized.
func TestFullRead(t *testing.T) {
	r := newRig(t)
	for range 4 {
		r.Publish(strings.Repeat("x", 30<<10), "a")
	}
	sub, err := r.Stream().Subscribe(t.Context(), subscription.Request{Filters: []string{"**"}})
	if err != nil {
		t.Fatal(err)
	}
	defer sub.Close()
	d := stream{allowed: r.node.Allow(root{}, nil), node: r.node, sub: sub, limit: 64 << 10}
	for _, full := range []bool{true, false} {
		frame, count, err := d.read(t.Context())
		frame.Release()
		if count != 2 || err != nil || d.full != full {
			t.Errorf("up to %d: %d messages, full %v, %v; want full %v", sub.Position(), count, d.full, err, full)
		}
	}
}
