// Package integration tests package machine with real nodes. The tests aren't in that package, because the go.sum of a
// program also gets the modules that the tests of its dependencies import.
package integration

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/client/machine"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/choraletest"

	"google.golang.org/grpc"
)

func must(t interface{ Fatal(...any) }, err error) {
	if err != nil {
		if h, ok := t.(interface{ Helper() }); ok {
			h.Helper()
		}
		t.Fatal(err)
	}
}

// fixture is a service with its own subtree, whose state is a journal.
type fixture struct {
	t         *testing.T
	ctx       context.Context
	cluster   *choraletest.Cluster
	client    *client.Client
	publisher *client.Publisher
	base      string
	options   machine.Options
	removed   []client.Delivery // inputs that are no longer stored, and the events of deletions
	skipped   []uint64
	// These apply to the clients of new instances.
	token       string
	dialOptions []grpc.DialOption
}

var fixtures atomic.Int64

func fixtureIn(t *testing.T, cluster *choraletest.Cluster) *fixture {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	base := fmt.Sprint("t", fixtures.Add(1))
	p, err := cluster.Client().Publisher(client.PublisherOptions{})
	must(t, err)
	t.Cleanup(func() { p.Close(ctx) })
	return &fixture{
		t: t, ctx: ctx, cluster: cluster, client: cluster.Client(), publisher: p, base: base,
		options: machine.Options{
			Name: base + "/svc", Filters: []string{base + "/in/*"}, Version: "1",
			Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		},
	}
}

// These are limits of package machine.
const chunkBytes, keptSnapshots, maxStepBytes, maxStepOutputs = 256 << 10, 2, 4 << 20, 16_384

// own returns one of the service's topics; see docs/reference/formats.md.
func (f *fixture) own(part string) string { return topic.OfService(f.options.Name, part) }

func (f *fixture) chunks(shelf int) string { return f.own(api.ShelfPart(shelf)) }

// filters returns those of the service's group.
func (f *fixture) filters() []string {
	return append([]string{f.own("ticks"), f.own("marks"), f.own("snapshots")}, f.options.Filters...)
}

// slot fails before the service has created its group.
func (f *fixture) slot() (client.GroupSlot, error) {
	g, err := f.client.Group(f.ctx, f.options.Name, client.DescribeOptions{})
	if err != nil {
		return client.GroupSlot{}, err
	}
	return g.Slots[0], nil
}

// hold returns the zero Hold if the service has none.
func (f *fixture) hold() (client.Hold, error) {
	for hold, err := range f.client.Holds(f.ctx) {
		if err != nil || hold.Name == f.options.Name {
			return hold, err
		}
	}
	return client.Hold{}, nil
}

// trim tries to delete all chunks on the first shelf of a service.
func (f *fixture) trim(c *client.Client, name string) error {
	q := &api.TrimSnapshotsRequest{Group: name, ThroughSeq: f.send("nothing")}
	_, err := api.NewGroupsClient(c.Conn()).TrimSnapshots(f.ctx, q)
	return err
}

// instance is a running service with its own client.
type instance[S machine.State] struct {
	*machine.Service[S]
	f      *fixture
	client *client.Client
	cancel context.CancelFunc
	ended  chan struct{}
	err    error
	judged bool // the test has looked at err
}

func (f *fixture) start() *instance[*journal] { return startWith(f, journalOf(f.base)) }

func startWith[S machine.State](f *fixture, newState func() S) *instance[S] {
	o := client.Options{Token: f.token, DialOptions: f.dialOptions, ConnectTimeout: -1}
	c, err := client.Dial(f.cluster.Addresses(), o)
	must(f.t, err)
	service, err := machine.New(c, newState, f.options)
	must(f.t, err)
	ctx, cancel := context.WithCancel(f.ctx)
	i := &instance[S]{Service: service, f: f, client: c, cancel: cancel, ended: make(chan struct{})}
	go func() {
		defer close(i.ended)
		i.err = service.Run(ctx)
	}()
	f.t.Cleanup(i.stop)
	return i
}

// stop requires that the instance hasn't failed.
func (i *instance[S]) stop() {
	i.cancel()
	<-i.ended
	i.client.Close()
	if i.err != nil && !i.judged {
		i.f.t.Errorf("Run: %v", i.err)
	}
	i.judged = true
}

// crash cuts the instance off in the middle of whatever it does.
func (i *instance[S]) crash() {
	i.client.Close()
	i.fails(client.ErrClosed, "")
}

// fails waits until Run returns an error of this kind, and with this text.
func (i *instance[S]) fails(kind error, text string) {
	i.f.t.Helper()
	<-i.ended
	i.judged = true
	if !errors.Is(i.err, kind) || !strings.Contains(i.err.Error(), text) {
		i.f.t.Fatalf("Run has returned %v, want %v with %q", i.err, kind, text)
	}
}

func (i *instance[S]) await(what string, until func(machine.Status) bool) {
	i.f.t.Helper()
	i.f.eventually(what, func() bool {
		if wait.Closed(i.ended) {
			i.f.t.Fatalf("Run has returned while waiting for %s: %v", what, i.err)
		}
		return until(i.Status())
	})
}

func (i *instance[S]) awaitActive() {
	i.f.t.Helper()
	i.await("the claim", func(s machine.Status) bool { return s.Claim != 0 })
}

func (i *instance[S]) awaitLive() {
	i.f.t.Helper()
	i.await("the end of the recovery", func(s machine.Status) bool { return s.Live })
}

// awaitSnapshot returns the seq of a snapshot that includes the given seq.
func (i *instance[S]) awaitSnapshot(seq uint64) uint64 {
	i.f.t.Helper()
	i.await("a snapshot", func(s machine.Status) bool { return s.SnapshotSeq > seq })
	return i.Status().SnapshotSeq
}

func (f *fixture) eventually(what string, done func() bool) {
	f.t.Helper()
	if !wait.Until(f.ctx, 2*time.Millisecond, done) {
		f.t.Fatalf("gave up waiting for %s", what)
	}
}

// send publishes inputs, and returns the seq of the last one.
func (f *fixture) send(commands ...string) uint64 { return f.sendTo(f.base+"/in/x", commands...) }

func (f *fixture) sendTo(topic string, payloads ...string) uint64 {
	var last *client.Result
	for _, payload := range payloads {
		last = f.publisher.Publish(f.ctx, client.Message{Topic: topic, Payload: []byte(payload)})
	}
	ack, err := last.Wait(f.ctx)
	must(f.t, err)
	return ack.Seq
}

// read returns the matching messages that aren't deleted.
func (f *fixture) read(filters ...string) (out []client.Delivery) {
	s, err := f.client.Subscribe(f.ctx, client.SubscribeOptions{
		Filters: filters, Until: client.AtTip(),
		OnExpired: func(client.Gap) {}, // expire reads while retention deletes
	})
	must(f.t, err)
	defer s.Close()
	for d, err := range s.Messages(f.ctx) {
		must(f.t, err)
		out = append(out, d)
	}
	return out
}

// log returns what the service applies.
func (f *fixture) log() []client.Delivery {
	log := append(f.read(f.filters()...), f.removed...)
	slices.SortFunc(log, func(a, b client.Delivery) int { return cmp.Compare(a.Seq, b.Seq) })
	return slices.DeleteFunc(log, func(d client.Delivery) bool { return slices.Contains(f.skipped, d.Seq) })
}

// sendAndDelete publishes inputs to a new topic, and deletes it. It returns the seq of the deletion.
func (f *fixture) sendAndDelete(erase bool, commands ...string) uint64 {
	name := fmt.Sprint(f.base, "/in/deleted", len(f.removed))
	f.sendTo(name, commands...)
	return f.delete(name, erase)
}

// delete deletes a topic of inputs, but keeps them for the model.
func (f *fixture) delete(name string, erase bool) uint64 {
	f.removed = append(f.removed, f.read(name)...)
	call := admin.New(f.client).Delete
	if erase {
		call = admin.New(f.client).Erase
	}
	result, err := call(f.ctx, name)
	must(f.t, err)
	for _, d := range f.read(topic.Deletions) {
		if d.Seq == result.Seq {
			d.Topic, d.Payload = name, []byte(deletedCommand+name)
			f.removed = append(f.removed, d)
		}
	}
	return result.Seq
}

// awaitHold waits until the service has released the deletions up to a seq.
func (f *fixture) awaitHold(seq uint64) {
	f.t.Helper()
	f.eventually("the hold to advance", func() bool {
		hold, err := f.hold()
		return err == nil && hold.Passed >= seq
	})
}

// failure waits until the group shows what holds up the service. The reason must have the text.
func (f *fixture) failure(text string) (shown client.Failure) {
	f.t.Helper()
	f.eventually("a failure with "+text, func() bool {
		if slot, err := f.slot(); err == nil && slot.Failure != nil {
			shown = *slot.Failure
		}
		return strings.Contains(shown.Reason, text)
	})
	return shown
}

// skip does what "chorale groups skip" does, when the group shows a failure with the text.
func (f *fixture) skip(text string) client.Failure {
	f.t.Helper()
	shown := f.failure(text)
	preview, err := f.client.PreviewSkip(f.ctx, f.options.Name, 0)
	must(f.t, err)
	_, err = f.client.Skip(f.ctx, f.options.Name, preview.Skip)
	must(f.t, err)
	return shown
}

func (f *fixture) outputs() (out []string) {
	for _, d := range f.read(f.base+"/out", f.base+"/in/loop") {
		out = append(out, text(d.Topic, d.Payload))
	}
	return out
}

// catalog and manifest have the format of docs/reference/formats.md.
type catalog struct {
	Format    int        `json:"format"`
	Snapshots []manifest `json:"snapshots"`
}

type manifest struct {
	Version string `json:"version"`
	Inputs  string `json:"inputs"`
	Seq     uint64 `json:"seq"`
	Base    string `json:"base"`
	First   uint64 `json:"first_chunk"`
	Last    uint64 `json:"last_chunk"`
	Bytes   int64  `json:"bytes"`
	SHA256  string `json:"sha256"`
}

func (f *fixture) snapshots() []manifest {
	var list catalog
	if all := f.read(f.own("snapshots")); len(all) > 0 {
		must(f.t, json.Unmarshal(all[len(all)-1].Payload, &list))
	}
	return list.Snapshots
}

// settle waits until all timers have fired, and the outputs of all inputs are committed. It returns a seq after them.
func (f *fixture) settle(i interface{ Status() machine.Status }) (end uint64) {
	f.t.Helper()
	f.eventually("the last output", func() bool {
		end = f.send("nothing")
		f.eventually("a commit", func() bool {
			slot, err := f.slot()
			return err == nil && slot.Position.Seq() >= end && i.Status().Seq >= end
		})
		log := f.log()
		return len(runModel(f.base, log, end).timers) == 0 &&
			!slices.ContainsFunc(log, func(d client.Delivery) bool { return d.Seq > end && strings.Contains(d.Topic, "/in/") })
	})
	return end
}

// checkOutputs compares the outputs with those of the model.
func (f *fixture) checkOutputs() {
	f.t.Helper()
	got, want := f.outputs(), runModel(f.base, f.log(), math.MaxUint64).outputs
	for i := range max(len(got), len(want)) {
		if i >= min(len(got), len(want)) || got[i] != want[i] {
			f.t.Fatalf("got %d outputs, want %d; from number %d on:\ngot  %q\nwant %q", len(got), len(want), i,
				got[i:min(i+3, len(got))], want[i:min(i+3, len(want))])
		}
	}
}

// checkState compares the state of an instance with that of the model.
func (f *fixture) checkState(i interface{ check() }) {
	f.t.Helper()
	i.check()
}

func (i *instance[S]) check() {
	f := i.f
	f.t.Helper()
	var got string
	var at uint64
	must(f.t, i.Read(f.ctx, 0, func(state S, seq uint64) { got, at = fmt.Sprint(state), seq }))
	if want := runModel(f.base, f.log(), at).state.String(); got != want {
		f.t.Fatalf("at seq %d:\ngot  %swant %s", at, got, want)
	}
}

// expire deletes the messages of a topic or subtree.
func (f *fixture) expire(filter string) {
	f.setPolicy(admin.RetentionPolicy{Filter: filter, MaxAge: time.Millisecond})
	f.eventually("the expiry of "+filter, func() bool { return len(f.read(filter)) == 0 })
	f.setPolicy(admin.RetentionPolicy{Filter: filter})
}

func (f *fixture) setPolicy(p admin.RetentionPolicy) {
	_, err := admin.New(f.client).SetRetention(f.ctx, p)
	must(f.t, err)
}
