package integration

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/client/machine"
	"chorale/internal/topic"
	"chorale/internal/wait"

	"google.golang.org/grpc"
)

func TestRemoval(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for retention")
	}
	scenarios(t, map[string]func(*fixture){
		"a new service takes what is left":    newServiceTakesWhatIsLeft,
		"a deletion while the hold opens":     deletionWhileHoldOpens,
		"versions, and an erasure":            rollbackAndErasure,
		"instances of a version converge":     instancesConverge,
		"a standby lags behind the hold":      laggingStandby("1"),
		"a new version lags behind the hold":  laggingStandby("2"),
		"deletions share snapshots":           deletionsShareSnapshots,
		"held inputs bring nothing back":      nothingComesBack,
		"expired inputs":                      expiredInputs,
		"held inputs expire":                  heldInputsExpire(false),
		"held inputs of a reused name expire": heldInputsExpire(true),
		"wider filters keep held inputs":      widerFilters,
		"replaced inputs outlast a crash":     replacedAndCrash(true),
		"also before the first snapshot":      replacedAndCrash(false),
		"inputs expire after a stop":          expiredAfterStop,
		"a loss before the first snapshot":    lossBeforeFirstSnapshot,
		"a skipped erasure names the service": skippedErasure,
		"a version takes over again":          versionReturns,
		"a broken version displaces nobody":   brokenVersion,
		"erasures await former inputs":        formerInputs,
		"a new service loses more":            secondLoss(false),
		"a service loses more after a skip":   secondLoss(true),
		"lost snapshots":                      lostSnapshots,
		"snapshots stay ahead of retention":   aheadOfRetention,
		"a late snapshot is refused":          lateSnapshot,
		"a deleted service leaves no topics":  deletedService,
	})
}

// replace lets a topic keep only its last message.
func (f *fixture) replace(name string) {
	f.setPolicy(admin.RetentionPolicy{Filter: name, KeepLast: 1})
	f.eventually("the replacement", func() bool { return len(f.read(name)) == 1 })
}

// runOnce leaves a snapshot of all inputs so far, and no instance. It returns the snapshot's seq.
func (f *fixture) runOnce() uint64 {
	i := f.start()
	defer i.stop()
	seq := i.awaitSnapshot(0)
	f.awaitHold(seq)
	return seq
}

func newServiceTakesWhatIsLeft(f *fixture) {
	f.sendTo(f.base+"/in/expired", "emit 1")
	f.sendTo(f.base+"/in/replaced", "emit 1", "emit 2")
	f.sendAndDelete(false, "emit 1")
	f.sendAndDelete(true, "emit 1")
	f.send("emit 1")
	f.expire(f.base + "/in/expired")
	f.replace(f.base + "/in/replaced")
	f.removed = nil
	i := f.start()
	i.awaitSnapshot(0)
	f.checkOutputs()
	f.checkState(i)
	f.options.Version = "2"
	f.checkState(f.start())
}

// openingHolds lists each hold as it was between the two writes that create it.
type openingHolds struct {
	grpc.ClientStream
	since uint64
}

func (s openingHolds) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if hold, ok := m.(*api.Hold); ok {
		hold.SinceSeq = s.since
	}
	return err
}

// deletionWhileHoldOpens starts an instance while another one creates the hold. Both must leave out the deletion.
func deletionWhileHoldOpens(f *fixture) {
	deletion := f.sendAndDelete(false, "emit 1")
	f.removed = nil
	_, err := f.client.Hold(f.ctx, client.Hold{Name: f.options.Name, Kind: client.ServiceHold, Filters: f.options.Filters})
	must(f.t, err)
	f.dialOptions = []grpc.DialOption{grpc.WithChainStreamInterceptor(func(
		ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := open(ctx, d, cc, method, options...)
		return openingHolds{ClientStream: stream, since: deletion - 1}, err
	})}
	f.checkState(f.start())
}

func rollbackAndErasure(f *fixture) {
	f.sendTo(f.base+"/in/old", "emit 1")
	first := f.runOnce()
	f.options.Version, f.options.Compatible, f.options.SnapshotInputs = "2", []string{"1"}, 1
	i := f.start()
	f.delete(f.base+"/in/old", false)
	for range 3 {
		i.awaitSnapshot(f.send("emit 1"))
	}
	i.stop()

	f.options.Version, f.options.Compatible = "1", nil
	i = f.start()
	f.checkState(i)
	if s := i.Status(); s.LoadedSeq != first {
		f.t.Errorf("got %+v, want a start from seq %d", s, first)
	}
	erased := f.sendAndDelete(true, "emit 1")
	f.awaitHold(erased)
	for shelf := range api.Shelves {
		for _, d := range f.read(f.chunks(shelf)) {
			if len(d.Payload) > 0 && !bytes.Contains(d.Payload, []byte("/in/deleted")) {
				f.t.Errorf("%s has a state from before the erasure: %s", d.Topic, d.Payload)
			}
		}
	}
	f.checkOutputs()
}

func skippedErasure(f *fixture) {
	f.startHooked(hooked{apply: func(*machine.Event) { panic("no payload") }}).awaitSnapshot(0)
	result, err := admin.New(f.client).Erase(f.ctx, f.base+"/in/alice")
	must(f.t, err)
	f.skip("no payload")
	f.awaitHold(result.Seq)
	f.eventually("the release", func() bool {
		must(f.t, admin.New(f.client).BeginErasures(f.ctx))
		return !f.isExact(result.Seq)
	})
	status, err := admin.New(f.client).Erasure(f.ctx, result.Erasure)
	if h := status.Holds; len(h) != 1 || h[0].State != api.ErasureHold_KEEPS {
		f.t.Errorf("the erasure names %+v, %v", h, err)
	}
}

// versionReturns rolls back to a standby, whose snapshots the other version has dropped.
func versionReturns(f *fixture) {
	old := f.start()
	old.awaitSnapshot(0)
	f.options.Filters = append(f.options.Filters, f.base+"/more")
	next := f.start()
	seq := next.awaitSnapshot(0)
	next.stop()
	old.awaitSnapshot(seq)
}

func brokenVersion(f *fixture) {
	f.sendTo(f.base+"/more", "nothing")
	old := f.start()
	old.awaitSnapshot(0)
	claim, end := old.Status().Claim, f.settle(old)
	f.options.Filters = append(f.options.Filters, f.base+"/more")
	f.startHooked(hooked{apply: func(*machine.Event) { panic("a bug") }})
	old.awaitSnapshot(end) // which the new version asks for
	f.settle(old)
	if old.Status().Claim != claim {
		f.t.Error("the working version has lost its claim")
	}
	old.stop()
	f.failure("a bug")
}

// formerInputs erases what only the snapshots of the previous version have.
func formerInputs(f *fixture) {
	f.runOnce()
	f.options.Filters = []string{f.base + "/more"}
	saving, resume := wait.NewSignal(), make(chan struct{})
	defer close(resume)
	f.startHooked(hooked{save: func(io.Writer) error {
		saving.Notify()
		<-resume
		return nil
	}})
	wait.For(f.ctx, saving)
	f.start().awaitLive()
	f.sendAndDelete(true, "nothing")
	if hold, err := f.hold(); hold.Deletions != 1 {
		f.t.Errorf("the erasure doesn't await %+v, %v", hold, err)
	}
}

// instancesConverge starts a new version before and after a deletion. The first instance to be active decides.
func instancesConverge(f *fixture) {
	f.sendTo(f.base+"/in/old", "emit 1")
	old := f.start()
	old.awaitSnapshot(0)
	f.options.Version = "2"
	early := f.start()
	early.awaitLive()
	f.awaitHold(f.delete(f.base+"/in/old", false))
	late := f.start()
	late.awaitLive()
	old.stop()
	var states []string
	for _, i := range []*instance[*journal]{early, late} {
		i.awaitSnapshot(0)
		must(f.t, i.Read(f.ctx, 0, func(j *journal, _ uint64) { states = append(states, j.String()) }))
	}
	if states[0] != states[1] {
		f.t.Errorf("the states differ: %q", states)
	}
}

// laggingStandby pauses a standby while an erasure comes and goes.
func laggingStandby(version string) func(*fixture) {
	return func(f *fixture) {
		f.start().awaitSnapshot(0)
		f.options.Version = version
		resume := make(chan struct{})
		standby := f.startHooked(hooked{apply: func(*machine.Event) { wait.For(f.ctx, resume) }})
		standby.awaitLive()
		for range 64 { // more than the buffers of a subscription
			ballast := client.Message{Topic: f.own("ticks"), Payload: make([]byte, 512<<10)}
			f.publisher.Publish(f.ctx, ballast)
			f.send("nothing")
		}
		erased := f.sendAndDelete(true, "emit 1")
		f.awaitHold(erased)
		must(f.t, admin.New(f.client).BeginErasures(f.ctx))
		f.eventually("the event to lose its name", func() bool { return !f.isExact(erased) })
		close(resume)
		must(f.t, standby.Read(f.ctx, erased, func(*hooked, uint64) {}))
		if version != "1" { // it has only the event
			f.removed = f.removed[1:]
		}
		f.checkState(standby)
	}
}

func (f *fixture) isExact(seq uint64) (exact bool) {
	sub, err := f.client.Subscribe(f.ctx, client.SubscribeOptions{
		Filters: f.options.Filters, From: client.AfterSeq(seq - 1), Until: client.AtTip(),
		OnDeleted: func(d client.Deletion) { exact = exact || d.Seq == seq && d.Exact },
	})
	must(f.t, err)
	for _, err := range sub.Messages(f.ctx) {
		must(f.t, err)
	}
	return exact
}

func deletionsShareSnapshots(f *fixture) {
	f.runOnce()
	var last uint64
	for n := range 10 {
		last = f.sendAndDelete(n%2 == 0, "emit 1")
	}
	g, err := f.client.Group(f.ctx, f.options.Name, client.DescribeOptions{Lag: true})
	must(f.t, err)
	if len(g.Members) == 0 && g.Lag.Deletions != 10 {
		f.t.Errorf("got the lag %+v, want 10 deletions", g.Lag)
	}
	i := f.start()
	f.awaitHold(last)
	f.checkOutputs()
	f.checkState(i)
	if got := len(f.read(f.own("snapshots"))); got != 2 {
		f.t.Errorf("got %d snapshots, want one before the deletions and one after them", got)
	}
}

// nothingComesBack erases a customer before the service has handled the inputs that mention it.
func nothingComesBack(f *fixture) {
	f.runOnce()
	f.sendTo(f.base+"/in/alice", "alice")
	f.send("alice", "bob")
	result, err := admin.New(f.client).Erase(f.ctx, f.base+"/*/alice")
	must(f.t, err)
	f.startHooked(hooked{apply: func(e *machine.Event) {
		if e.Deleted == nil {
			e.Publish(client.Message{Topic: f.base + "/copies/" + string(e.Payload)})
		}
	}})
	f.awaitHold(result.Seq)
	if got := f.read(f.base + "/copies/*"); len(got) != 1 || !strings.HasSuffix(got[0].Topic, "bob") {
		f.t.Errorf("got %v, want only the copy of bob", got)
	}
}

// waitsForSkip starts two instances, which must apply nothing until one skip lets both go on.
func (f *fixture) waitsForSkip() {
	f.t.Helper()
	applied := make(chan struct{})
	once := sync.OnceFunc(func() { close(applied) })
	state := hooked{apply: func(*machine.Event) { once() }}
	both := []*instance[*hooked]{f.startHooked(state), f.startHooked(state)}
	for _, i := range both {
		i.await("the problem", func(s machine.Status) bool { return s.Problem != "" && !s.Live })
	}
	if wait.Closed(applied) {
		f.t.Error("an input was applied after a missing one")
	}
	end := f.send("nothing")
	f.skip("can't be computed")
	for _, i := range both {
		i.awaitSnapshot(end)
		f.checkState(i)
	}
	f.checkState(f.start())
}

// expiredInputs loses a message whose topic continues only later. The inputs in between must not be applied.
func expiredInputs(f *fixture) {
	f.runOnce()
	f.sendTo(f.base+"/in/gone", "emit 1")
	seq := f.send("emit 1")
	f.expire(f.base + "/in/gone")
	f.sendTo(f.base+"/in/gone", "emit 1")
	if _, err := machine.Replay(f.ctx, f.client, journalOf(f.base), f.options, seq); !errors.Is(err, client.ErrExpired) {
		f.t.Errorf("Replay has returned %v", err)
	}
	f.waitsForSkip()
	f.checkOutputs()
}

func heldInputsExpire(reuse bool) func(*fixture) {
	return func(f *fixture) {
		f.runOnce()
		name := f.base + "/in/gone"
		f.sendTo(name, "emit 1")
		f.send("emit 1")
		f.sendTo(f.own("ticks"), slices.Repeat([]string{strings.Repeat("x", 512<<10)}, 10)...) // several responses
		f.sendTo(name, "emit 1")
		f.delete(name, false)
		f.removed = f.removed[2:] // the event still comes
		f.sendTo(name+"/witness", "")
		f.expire(name + "/**")
		if reuse {
			f.sendTo(name, "emit 1")
		}
		f.waitsForSkip()
	}
}

// widerFilters ends a new version before its first snapshot.
func widerFilters(f *fixture) {
	f.runOnce()
	f.sendAndDelete(false, "emit 1")
	f.options.Version, f.options.Compatible = "2", []string{"1"}
	f.options.Filters = append(f.options.Filters, f.base+"/more")
	saving := wait.NewSignal()
	first := f.startHooked(hooked{save: func(io.Writer) error {
		saving.Notify()
		return errors.New("not now")
	}})
	wait.For(f.ctx, saving)
	first.stop()
	f.awaitHold(f.startsUnaided())
	if hold, err := f.hold(); len(hold.Filters) != 2 {
		f.t.Errorf("got %+v, %v, want both filters", hold, err)
	}
}

// startsUnaided starts an instance that must need no skip, and returns the seq of its first snapshot.
func (f *fixture) startsUnaided() uint64 {
	f.t.Helper()
	i := f.start()
	i.await("a snapshot", func(s machine.Status) bool { return s.SnapshotSeq > s.LoadedSeq || s.Problem != "" })
	if problem := i.Status().Problem; problem != "" {
		f.t.Fatal(problem)
	}
	f.checkState(i)
	f.checkOutputs()
	return i.Status().SnapshotSeq
}

// replacedAndCrash kills the only instance after it has applied values that a policy replaces. Only its own policy may
// wait for the service, and only until the next snapshot.
func replacedAndCrash(saves bool) func(*fixture) {
	return func(f *fixture) {
		name, witness := f.base+"/in/a", f.base+"/witness"
		f.setPolicy(admin.RetentionPolicy{Filter: f.base + "/in/**", KeepLast: 1})
		if saves {
			f.runOnce()
		}
		first := f.startHooked(hooked{save: func(io.Writer) error { return errors.New("not now") }})
		first.awaitLive()
		f.sendTo(name, "emit 1", "emit 2", "emit 3")
		applied := f.read(name)
		f.settle(first)
		first.crash()
		for range 2 { // the leader has then applied all policies since the inputs
			f.sendTo(witness, "old", "new")
			f.replace(witness)
		}
		f.options.SnapshotInputs = 1
		i := f.start()
		i.await("a snapshot", func(s machine.Status) bool { return s.SnapshotSeq > s.LoadedSeq || s.Problem != "" })
		if problem := i.Status().Problem; problem != "" {
			f.t.Fatal(problem)
		}
		f.replace(name)
		f.removed = applied[:2]
		f.checkState(i)
		f.checkOutputs()
	}
}

// replacedAfterStop replaces values that the service has applied, and one that it hasn't.
func replacedAfterStop(f *fixture) {
	first, name := f.start(), f.base+"/in/a"
	first.awaitSnapshot(0)
	f.sendTo(name, "emit 1", "emit 2")
	f.settle(first)
	applied := f.read(name)
	f.replace(name)
	first.stop()
	f.sendTo(name, "emit 3", "emit 4")
	f.replace(name)
	f.removed = applied
	f.startsUnaided()
}

func expiredAfterStop(f *fixture) {
	first, inputs := f.start(), f.base+"/in/**"
	f.setPolicy(admin.RetentionPolicy{Filter: inputs, MaxAge: time.Hour})
	first.awaitSnapshot(0)
	f.send("emit 1")
	f.settle(first)
	first.stop()
	f.removed = f.read(inputs)
	f.expire(inputs)
	f.options.SnapshotInputs = 1
	f.send("nothing")
	f.startsUnaided()
}

func replacedInputs(f *fixture) {
	first := f.start()
	first.awaitSnapshot(0)
	replace := func(name string) (old client.Delivery) {
		f.sendTo(name, "old")
		old = f.read(name)[0]
		f.sendTo(name, "new")
		f.settle(first)
		f.replace(name)
		return old
	}
	f.removed = append(f.removed, replace(f.base+"/in/a"))
	second := f.start() // it gets a snapshot from the first one
	f.checkState(second)
	second.stop()

	replace(f.base + "/in/b")
	f.options.AcceptReplaced = true
	accepting := f.start()
	f.checkState(accepting)
	accepting.stop()
	first.crash()
	f.options.AcceptReplaced = false
	f.waitsForSkip()
}

// lostSnapshots shows that a service needs either its snapshot or its history. It must not pass for a new one.
func lostSnapshots(f *fixture) {
	f.sendTo(f.base+"/in/gone", "emit 1")
	f.runOnce()
	f.expire(f.chunks(0))
	f.runOnce()
	f.expire(f.base + "/in/gone")
	f.expire(f.own("snapshots"))
	f.waitsForSkip()
}

func lossBeforeFirstSnapshot(f *fixture) {
	i := f.startHooked(hooked{save: func(io.Writer) error { return errors.New("not now") }})
	i.awaitLive()
	f.sendTo(f.base+"/in/gone", "emit 1")
	f.settle(i)
	i.stop()
	f.expire(f.base + "/in/gone")
	f.waitsForSkip()
}

// secondLoss commits a state that lacks one input, and then loses another before there is a snapshot.
func secondLoss(skipped bool) func(*fixture) {
	return func(f *fixture) {
		if skipped {
			f.runOnce()
		}
		f.sendTo(f.base+"/in/first", "emit 1")
		f.sendTo(f.base+"/in/second", "emit 1")
		f.expire(f.base + "/in/first")
		i := f.startHooked(hooked{save: func(io.Writer) error { return errors.New("not now") }})
		if skipped {
			f.skip("can't be computed")
		}
		i.awaitLive()
		f.settle(i)
		i.stop()
		f.expire(f.base + "/in/second")
		f.waitsForSkip()
	}
}

func aheadOfRetention(f *fixture) {
	i := f.start()
	first := i.awaitSnapshot(0)
	brief := admin.RetentionPolicy{Filter: f.base + "/in/**", MaxAge: time.Second}
	f.setPolicy(brief)
	i.awaitSnapshot(first)
}

// lateSnapshot publishes a newer mark while Save runs. When Save is called again, nothing may be stored yet.
func lateSnapshot(f *fixture) {
	saving, resume := wait.NewSignal(), make(chan struct{})
	defer close(resume)
	f.startHooked(hooked{save: func(io.Writer) error {
		saving.Notify()
		<-resume
		return nil
	}})
	wait.For(f.ctx, saving)
	f.sendTo(f.own("marks"), "")
	resume <- struct{}{}
	wait.For(f.ctx, saving)
	if stored := f.read(f.chunks(0), f.own("snapshots")); len(stored) > 0 {
		f.t.Errorf("got %v", stored)
	}
}

func deletedService(f *fixture) {
	f.send("emit 1")
	f.runOnce()
	_, err := f.client.DeleteGroup(f.ctx, f.options.Name)
	must(f.t, err)
	if left := f.read(topic.OfService(f.options.Name, "*")); len(left) > 0 {
		f.t.Errorf("%s still has messages", left[0].Topic)
	}
	f.runOnce()
	if got := f.outputs(); len(got) != 2 {
		f.t.Errorf("got %q, want the output once from each service", got)
	}
}

// TestDeadline has services whose holds are older than the deadline.
func TestDeadline(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for the deadline")
	}
	scenariosWith(t, admin.Settings{HoldDeadline: time.Second}, map[string]func(*fixture){
		"erased inputs":                    erasedInputs,
		"replaced inputs":                  replacedInputs,
		"inputs are replaced after a stop": replacedAfterStop,
	})
}

func erasedInputs(f *fixture) {
	f.runOnce()
	f.sendAndDelete(true, "emit 1")
	f.eventually("the deadline", func() bool {
		hold, err := f.hold()
		return err == nil && hold.HeldDeletions == 0
	})
	f.removed = f.removed[1:] // the event still comes
	f.waitsForSkip()
	f.checkOutputs()
}
