package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/client/machine"
	"chorale/internal/wait"
	"chorale/node/choraletest"

	"google.golang.org/grpc"
)

// scenarios runs tests side by side in one cluster. They mostly wait. The cluster adds a header to each message, which
// must not confuse a service.
func scenarios(t *testing.T, tests map[string]func(*fixture)) {
	scenariosWith(t, admin.Settings{RecordPublisher: admin.On}, tests)
}

func scenariosWith(t *testing.T, settings admin.Settings, tests map[string]func(*fixture)) {
	t.Parallel()
	cluster := choraletest.Start(t)
	_, err := admin.New(cluster.Client()).ChangeSettings(t.Context(), settings)
	must(t, err)
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(fixtureIn(t, cluster))
		})
	}
}

func TestService(t *testing.T) {
	scenarios(t, map[string]func(*fixture){
		"a timer fires without inputs":    timerFiresWithoutInputs,
		"incomplete snapshots are unused": incompleteSnapshots,
		"old snapshots are deleted":       oldSnapshotsAreDeleted,
		"an idle service refreshes":       idleServiceRefreshes,
		"versions":                        versions,
		"other filters":                   otherFilters,
		"divergence":                      divergence,
		"a failing Save or Load":          failingSaveOrLoad,
		"an endless Save":                 endlessSave,
		"a standby is bounded":            standbyIsBounded,
		"the life of an instance":         life,
	})
}

func TestSlowService(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for retention, and publishes many outputs")
	}
	scenarios(t, map[string]func(*fixture){
		"a mark in a backlog":          markInBacklog,
		"a snapshot awaits the commit": snapshotAwaitsCommit,
		"more outputs than a commit":   manyOutputs,
	})
}

// hooked is a journal with additional behaviour.
type hooked struct {
	*journal
	apply func(*machine.Event)
	save  func(io.Writer) error
	load  error
}

func (f *fixture) startHooked(h hooked) *instance[*hooked] {
	return startWith(f, func() *hooked {
		state := h
		state.journal = journalOf(f.base)()
		return &state
	})
}

func (h *hooked) Apply(e *machine.Event) {
	h.journal.Apply(e)
	if h.apply != nil {
		h.apply(e)
	}
}

func (h *hooked) Save(w io.Writer) error {
	if err := h.journal.Save(w); err != nil || h.save == nil {
		return err
	}
	return h.save(w)
}

func (h *hooked) Load(r io.Reader) error { return errors.Join(h.journal.Load(r), h.load) }

// padding makes snapshots of three chunks.
func padding(w io.Writer) error {
	_, err := w.Write(bytes.Repeat([]byte(" "), 2*chunkBytes))
	return err
}

func timerFiresWithoutInputs(f *fixture) {
	i := f.start()
	i.awaitSnapshot(0)
	f.send("set far 3600000 0", "set a 30 2")
	f.eventually("three outputs", func() bool { return len(f.outputs()) == 3 })
	f.checkOutputs()
	if s := i.Status(); s.Timers != 1 {
		f.t.Errorf("got %+v, want one timer", s)
	}
}

// incompleteSnapshots publishes manifests whose chunks are missing or different, after a good snapshot.
func incompleteSnapshots(f *fixture) {
	f.send("emit 1")
	first := f.startHooked(hooked{save: padding})
	good := first.awaitSnapshot(0)
	end := f.settle(first)
	first.stop()
	list := catalog{Format: 1, Snapshots: f.snapshots()}
	describe := func(first, last uint64) {
		m := list.Snapshots[0]
		m.Seq, m.First, m.Last = end, first, last
		list.Snapshots = slices.Insert(list.Snapshots, 0, m)
	}
	wrong := f.sendTo(f.chunks(0), "\x00"+`{"Events":["wrong"]}`)
	describe(wrong, wrong) // another checksum
	describe(wrong, 1<<40) // the last chunk doesn't exist
	describe(1<<40, 1<<40) // no chunk exists
	payload, err := json.Marshal(list)
	must(f.t, err)
	f.sendTo(f.own("snapshots"), string(payload))

	i := f.start()
	f.checkState(i)
	if i.Status().LoadedSeq != good {
		f.t.Errorf("got %+v, want a start from seq %d", i.Status(), good)
	}
}

func oldSnapshotsAreDeleted(f *fixture) {
	f.options.SnapshotInputs = 1
	f.sendTo(f.chunks(0), "of a snapshot that was never completed")
	i := f.startHooked(hooked{save: padding})
	for range 4 {
		i.awaitSnapshot(f.send("emit 1"))
	}
	f.eventually("two snapshots to remain", func() bool {
		list, chunks := f.snapshots(), f.read(f.chunks(0))
		return len(chunks) == 6 && chunks[0].Seq == list[1].First && chunks[5].Seq == list[0].Last
	})
	i.stop()
	list := f.snapshots()
	for _, m := range list {
		state, err := machine.Replay(f.ctx, f.client, journalOf(f.base), f.options, m.Seq)
		if want := runModel(f.base, f.log(), m.Seq).state; err != nil || state.String() != want.String() {
			f.t.Errorf("a replay to seq %d: got %v, %v, want %v", m.Seq, state, err, want)
		}
	}
	must(f.t, f.trim(f.client, f.options.Name))
	if got := f.read(f.chunks(0)); len(got) != 6 {
		f.t.Errorf("a trim without newer chunks has left %d, want all 6", len(got))
	}
}

func idleServiceRefreshes(f *fixture) {
	f.options.SnapshotRefresh = 20 * time.Millisecond
	i := f.start()
	i.awaitSnapshot(i.awaitSnapshot(i.awaitSnapshot(0)))
}

func versions(f *fixture) {
	f.send("emit 2")
	old := f.start()
	ofOld := old.awaitSnapshot(0)

	f.options.Version = "2"
	replaying := f.startHooked(hooked{save: padding, load: errors.New("must not be called")})
	replaying.awaitLive()
	f.options.Version, f.options.Compatible = "3", []string{"1"}
	compatible := f.start()
	f.checkState(compatible)
	if compatible.Status().LoadedSeq != ofOld {
		f.t.Errorf("got %+v, want a start from seq %d", compatible.Status(), ofOld)
	}
	compatible.stop()

	old.stop()
	replaying.awaitSnapshot(0)
	f.send("emit 1")
	f.settle(replaying)
	f.checkOutputs()
	if got := f.snapshots()[0]; got.Version != "2" {
		f.t.Errorf("the newest snapshot is %+v", got)
	}
}

func otherFilters(f *fixture) {
	f.sendTo(f.base+"/more", "emit 0")
	old := f.start()
	old.awaitSnapshot(0)
	f.options.Filters = append(f.options.Filters, f.base+"/more")
	next := f.start()
	next.awaitSnapshot(0)
	f.sendTo(f.base+"/more", "emit 1")
	f.eventually("the output of the new topic", func() bool { return len(f.outputs()) == 1 })
	if hold, err := f.hold(); len(hold.Filters) != 2 {
		f.t.Errorf("got the hold %+v, %v, want the new filters", hold, err)
	}
	must(f.t, next.Read(f.ctx, 0, func(j *journal, _ uint64) {
		if len(j.Events) != 2 {
			f.t.Errorf("got the events %q: the snapshot for the old filters must be ignored", j.Events)
		}
	}))
}

func divergence(f *fixture) {
	f.options.SnapshotInputs = 1
	active := f.start()
	active.awaitSnapshot(0)
	honest := f.start()
	wrong := f.startHooked(hooked{apply: func(e *machine.Event) { e.SetTimer("local", time.Now().Add(time.Hour)) }})
	honest.awaitLive()
	wrong.awaitLive()
	honest.awaitSnapshot(f.send("emit 1"))
	wrong.fails(machine.ErrDiverged, "deterministic")
	err := wrong.Read(f.ctx, 0, func(*hooked, uint64) { f.t.Error("the wrong state was read") })
	if err != machine.ErrStopped {
		f.t.Errorf("Read has returned %v", err)
	}
}

func failingSaveOrLoad(f *fixture) {
	f.options.SnapshotEvery = 10 * time.Millisecond
	var saves atomic.Int32
	i := f.startHooked(hooked{save: func(io.Writer) error {
		if saves.Add(1) <= 2 {
			return errors.New("not now")
		}
		return nil
	}})
	i.awaitSnapshot(0)
	if len(f.snapshots()) != 1 || saves.Load() != 3 {
		f.t.Errorf("%d calls of Save have left %+v", saves.Load(), f.snapshots())
	}
	unreadable := errors.New("unreadable")
	f.startHooked(hooked{load: unreadable}).fails(unreadable, "change Options.Version")
}

// standbyIsBounded lets a member hold the claim without committing.
func standbyIsBounded(f *fixture) {
	f.options.MaxOutputBytes = 2560 // too little for more than 10 outputs
	ctx, leave := context.WithCancel(f.ctx)
	claimed, left := make(chan struct{}, 1), make(chan error)
	go func() {
		o := client.GroupOptions{Name: f.options.Name, Filters: f.filters(), Slots: 1, Kind: client.GroupOfService}
		left <- f.client.JoinGroup(ctx, o, func(ctx context.Context, _ *client.Claim) error {
			claimed <- struct{}{}
			<-ctx.Done()
			return nil
		})
	}()
	<-claimed
	last := f.send(slices.Repeat([]string{"emit 1"}, 100)...)
	i := f.start()
	f.eventually("the standby to join", func() bool {
		g, err := f.client.Group(f.ctx, f.options.Name, client.DescribeOptions{})
		return err == nil && len(g.Members) == 2
	})
	if s := i.Status(); s.Outputs == 0 || s.Outputs > 10 || s.Seq >= last || s.Live {
		f.t.Errorf("got %+v, want a standby that waits with a few outputs", s)
	}
	leave()
	must(f.t, <-left)
	f.settle(i)
	f.checkOutputs()
}

func life(f *fixture) {
	var last atomic.Pointer[machine.Status]
	f.options.OnChange = func(s machine.Status) { last.Store(&s) }
	f.options.AfterSeq = f.send("emit 5")
	f.send("emit 1")
	i := f.start()
	f.eventually("OnChange", func() bool {
		s := last.Load()
		return s != nil && s.Live && s.Claim != 0 && s.SnapshotSeq != 0
	})
	if got := f.outputs(); len(got) != 1 {
		f.t.Errorf("got %q, want only the output after AfterSeq", got)
	}
	foreign := f.sendTo(f.base+"/other", "")
	must(f.t, i.Read(f.ctx, foreign, func(*journal, uint64) {}))
	impatient, cancel := context.WithTimeout(f.ctx, time.Millisecond)
	defer cancel()
	if err := i.Read(impatient, 1<<40, nil); !errors.Is(err, context.DeadlineExceeded) {
		f.t.Errorf("a Read in the future has returned %v", err)
	}
	_, err := machine.Replay(f.ctx, f.client, journalOf(f.base), f.options, 1<<40)
	if !errors.Is(err, client.ErrOutOfRange) {
		f.t.Errorf("a Replay into the future has returned %v", err)
	}
	if err := i.Run(f.ctx); !errors.Is(err, client.ErrInvalid) {
		f.t.Errorf("a second Run has returned %v", err)
	}
	waiting := make(chan error)
	go func() { waiting <- i.Read(f.ctx, 1<<40, nil) }()
	_, err = f.client.DeleteGroup(f.ctx, f.options.Name)
	must(f.t, err)
	i.fails(client.ErrNoGroup, "")
	if err := <-waiting; err != machine.ErrStopped || *last.Load() != (machine.Status{}) {
		f.t.Errorf("after Run, Read has returned %v, and the last change is %+v", err, last.Load())
	}
}

// manyOutputs restarts the service while it publishes the outputs of one input, with snapshots due all the time.
func manyOutputs(f *fixture) {
	f.options.SnapshotEvery, f.options.MaxOutputBytes = time.Millisecond, 1
	const count = api.MaxCommitMessages + 1000
	seq := f.send(fmt.Sprint("emit ", count))
	i := f.start()
	i.await("the first commit", func(s machine.Status) bool { return s.CommittedSeq >= seq })
	i.crash()
	i = f.start()
	i.awaitSnapshot(seq)
	f.checkOutputs()
}

// markInBacklog checks that no snapshot is taken while outputs wait for a seq, because it wouldn't have them.
func markInBacklog(f *fixture) {
	var saves atomic.Int32
	i := f.startHooked(hooked{save: func(io.Writer) error { saves.Add(1); return nil }})
	i.awaitSnapshot(0)
	_, err := f.publisher.PublishAtomic(f.ctx,
		client.Message{Topic: f.base + "/in/x", Payload: fmt.Append(nil, "emit ", 2*maxStepOutputs+1)},
		client.Message{Topic: f.own("marks"), Payload: []byte(`{"version":"1"}`)},
	).Wait(f.ctx)
	must(f.t, err)
	f.settle(i)
	if saves.Load() != 1 {
		f.t.Errorf("Save was called %d times, want only once at the start", saves.Load())
	}
	f.checkOutputs()
}

// snapshotAwaitsCommit delays the first commit until the instance has called Save.
func snapshotAwaitsCommit(f *fixture) {
	saved := make(chan struct{})
	f.dialOptions = []grpc.DialOption{grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, q, r any, c *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption,
	) error {
		if method == api.Groups_Commit_FullMethodName && !wait.For(ctx, saved) {
			return ctx.Err()
		}
		return call(ctx, method, q, r, c, o...)
	})}
	f.send(slices.Repeat([]string{fmt.Sprint("emit ", maxStepOutputs)}, 3)...) // three commits
	i := f.startHooked(hooked{save: func(io.Writer) error { close(saved); return nil }})
	i.awaitSnapshot(0)
	f.settle(i)
	outputs := f.read(f.base + "/out")
	if last, m := outputs[len(outputs)-1].Seq, f.snapshots()[0]; m.First < last {
		f.t.Errorf("the snapshot %+v was stored before its outputs, which end at seq %d", m, last)
	}
}

// endlessSave checks that Read and a shutdown don't wait for Save to finish, and that its bytes aren't stored.
func endlessSave(f *fixture) {
	f.send("emit 1")
	saving := make(chan struct{})
	i := f.startHooked(hooked{save: func(w io.Writer) (err error) {
		close(saving)
		for tick := time.Tick(time.Millisecond); err == nil; <-tick {
			_, err = w.Write(make([]byte, 1000))
		}
		return err
	}})
	<-saving
	must(f.t, i.Read(f.ctx, 0, func(*hooked, uint64) {}))
	i.stop()
	if chunks := f.read(f.chunks(0)); len(chunks) > 0 || f.ctx.Err() != nil {
		f.t.Errorf("%d chunks are stored, and the test's context has the error %v", len(chunks), f.ctx.Err())
	}
	f.settle(f.start())
	f.checkOutputs()
}

// TestLeaderFails kills the cluster's leader, and then the active instance.
func TestLeaderFails(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for elections")
	}
	t.Parallel()
	f := fixtureIn(t, choraletest.Start(t, choraletest.Nodes(3)))
	f.options.SnapshotInputs = 5
	first := f.start()
	first.awaitActive()
	second := f.start()
	for round := range 30 {
		f.send("emit 2", "loop", fmt.Sprintf("set t%d 20 1", round))
		switch round {
		case 10:
			f.cluster.KillLeader()
		case 20:
			first.crash()
		}
	}
	for range keptSnapshots { // they push out one that the crash has left incomplete
		before := f.send("nothing")
		f.send(slices.Repeat([]string{"nothing"}, 5)...)
		second.awaitSnapshot(before)
	}
	f.settle(second)
	f.checkOutputs()
	f.checkState(second)
	f.eventually("old snapshots to be deleted", func() bool { return len(f.read(f.chunks(0))) == keptSnapshots })
}

// TestRightsAndLimits runs a service with the rights that the documentation lists, and a small limit for payloads.
func TestRightsAndLimits(t *testing.T) {
	t.Parallel()
	f := fixtureIn(t, choraletest.Start(t))
	_, err := admin.New(f.client).ChangeSettings(f.ctx, admin.Settings{PayloadLimit: 1000})
	must(t, err)
	own := f.options.Name
	f.token, err = admin.New(f.client).CreateToken(f.ctx, "svc", admin.TokenOptions{
		Rights: admin.Rights{Publish: []string{own, f.base + "/out"}, Subscribe: []string{own, f.base + "/in/*"}},
	})
	must(t, err)
	f.options.SnapshotInputs = 1
	i := f.start()
	for range 4 {
		i.awaitSnapshot(f.send(strings.Repeat("long ", 150)))
	}
	f.eventually("old snapshots to be deleted", func() bool {
		return f.read(f.chunks(0))[0].Seq == f.snapshots()[1].First
	})
	second := f.start()
	f.checkState(second)
	if second.Status().LoadedSeq == 0 {
		t.Errorf("got %+v, want a start from a snapshot", second.Status())
	}
	if err := f.trim(i.client, "other/svc"); !errors.Is(err, client.ErrDenied) {
		t.Errorf("trimming the snapshots of another service: %v", err)
	}
}

func TestInvalidOptions(t *testing.T) {
	in := []string{"in/**"}
	for want, o := range map[string]machine.Options{
		"the name":    {Filters: in},
		"filter":      {Name: "svc"},
		"own topic":   {Name: "svc", Filters: []string{"_services/**"}},
		"at most 100": {Name: "svc", Filters: in, Version: strings.Repeat("v", 101)},
		"Compatible":  {Name: "svc", Filters: in, Version: "1", Compatible: []string{"1"}},
		"negative":    {Name: "svc", Filters: in, SnapshotEvery: -1},
	} {
		_, err := machine.New(nil, journalOf(""), o)
		if !errors.Is(err, client.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want ErrInvalid with %q", o, err, want)
		}
	}
}
