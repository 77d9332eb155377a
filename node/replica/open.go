package replica

import (
	"context"
	"fmt"
	"runtime"
	"time"

	"chorale/internal/disk"
	"chorale/internal/topic"
	"chorale/membership/voters"
	"chorale/node/admission"
	"chorale/node/admission/quota"
	"chorale/node/consensus"
	"chorale/node/consensus/raftlog"
	"chorale/node/recovery"
	"chorale/node/recovery/subscription"
	"chorale/node/replica/compaction"
	"chorale/node/replica/erasure"
	"chorale/node/replica/leader"
	"chorale/node/replica/offload"
	"chorale/node/replica/repair"
	"chorale/node/watchdog"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/objects/cold"
	"chorale/tip"

	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
)

// Open creates a replica and opens its data files. Call Run to start the replica.
//
// Some parts need each other, so callbacks refer to fields that are set later. The contexts replayed, caughtUp and
// mayDeleteFiles are one-time signals, which fire when they are canceled: the old log is applied, the node can serve
// clients, and it may delete leftover files. Each constant named "…Share" is the divisor of the heap for one buffer.
func Open(s Settings, env Environment) (*Replica, error) {
	s = s.withDefaults()
	if err := s.Compaction.Validate(); err != nil {
		return nil, fmt.Errorf("compaction: %w", err)
	}

	if env.Wall == nil {
		env.Wall = time.Now
	}
	if env.Address == nil {
		env.Address = func(raft.ServerID) string { return "" }
	}
	if env.LogShortage == nil {
		env.LogShortage = func() error { return nil }
	}
	if env.LogSlow == nil {
		env.LogSlow = func() string { return "" }
	}
	if env.LogSyncs == nil {
		env.LogSyncs = func() raftlog.SyncStats { return raftlog.SyncStats{} }
	}
	if env.Admission == nil {
		env.Admission = admission.NewQueue(admission.Virtual{})
	}

	r := &Replica{
		settings: s,
		env:      env,
		log:      env.Log,
		topics:   topic.NewTable(),
		tip:      tip.New(s.TipBytes),
		clock:    voters.NewClock(env.Wall, env.Log.Named("clock")),
		watchdog: watchdog.New(),
		queued:   semaphore.NewWeighted(s.QueueBytes),
		share:    quota.NewShare(),
		builds:   compaction.NewBuilds(),
	}
	r.replayed, r.setReplayed = context.WithCancel(context.Background())
	r.caughtUp, r.setCaughtUp = context.WithCancel(context.Background())
	r.mayDeleteFiles, r.allowFileDeletion = context.WithCancel(r.caughtUp)
	r.life, r.stop = context.WithCancelCause(context.Background())
	termReport := func() consensus.TermReport { return r.raft.TermReport() }
	r.readIndexRequests = &readIndexRequests{life: r.life, peers: env.Peers, termReport: termReport}
	r.closeRequests = &readIndexRequests{life: r.life, peers: env.Peers, termReport: termReport}

	if log, ok := env.Logs.(diskSharer); ok {
		log.ShareDisk(r.watchdog)
	}
	if err := r.openFiles(); err != nil {
		return nil, err
	}
	r.createState()
	r.createDuties()
	r.createErasure(env.Consumers)
	return r, nil
}

// diskSharer is a log that can allow for the reads of data files on its disk: a raftlog.Store, or a wrapper of one.
type diskSharer interface{ ShareDisk(*watchdog.Watchdog) }

// openFiles opens the data files, and creates what watches over them.
func (r *Replica) openFiles() (err error) {
	s := r.settings
	watched := r.watchdog.Files(r.env.Files)
	var remote segments.Cold
	if r.env.Objects != nil {
		r.cold, err = cold.New(r.env.Objects, watched, s.ObjectCacheBytes, s.HeapBytes/objectsShare)
		if err != nil {
			return err
		}
		remote = r.cold
	}

	windows := max(segments.DefaultWindowBytes, windowBytesPerProcessor*int64(runtime.GOMAXPROCS(0)))
	r.history, err = segments.Open(segments.Options{
		FS:          watched,
		Dir:         Dir,
		Topics:      r.topics,
		Cold:        remote,
		Compressor:  r.env.Compressor,
		CheckStates: r.env.CheckFileStates,
		MaxSealed:   maxSealed,
		Builders:    s.Builders,
		WindowBytes: min(windows, s.HeapBytes/windowShare),
		CacheBytes:  s.HeapBytes / cacheShare,
		DirectBytes: s.DirectBytes,
		Replayed:    r.replayed.Done(),
		MayDelete:   r.mayDeleteFiles.Done(),
		Go:          func(f func()) { go f() },
		NewYield:    r.newMemtableYield,
		AfterFunc:   time.AfterFunc,
		Processors:  r.decodingProcessors,
		Warn: func(err error) {
			r.log.Error("a data file is missing or damaged: fetching it from another node", "error", err)
		},
	})
	if err != nil {
		return fmt.Errorf("open the data files: %w", err)
	}

	r.space = disk.NewSpaceMonitor(r.watchedSpace(), r.history.Unwritten, s.DiskReserve, r.log)
	r.offloader = r.newOffloader(watched)
	r.files, err = repair.New(repair.Options{
		History:    r.history,
		Builds:     r.builds,
		Peers:      r.env.Peers,
		FetchRate:  s.FetchRate,
		Spare:      r.space.Spare,
		Jobs:       r.jobSeqs,
		Fits:       func(bytes int64) bool { return bytes < r.space.Status().AboveReserve() },
		Current:    func() bool { return r.raft.AppliedAll() },
		Root:       watched,
		Dir:        Dir,
		Log:        r.log,
		ScrubEvery: s.ScrubEvery,
		ScrubRate:  s.ScrubRate,
		CaughtUp:   r.caughtUp.Done(),

		HasObjectStore:  r.cold != nil,
		UpdateLocalFrom: r.offloader.UpdateLocalFrom,
	})
	return err
}

func (r *Replica) newOffloader(root disk.FS) *offload.Offloader {
	s := r.settings
	return offload.New(offload.Options{
		Client:      r.cold,
		Local:       s.LocalHistory,
		DeleteAfter: s.DeleteObjectsAfter,
		ListEvery:   s.ListObjectsEvery,
		Cluster:     func() string { return fmt.Sprintf("%x", r.fsm.Cluster()) },
		Node:        string(s.ID),
		Site:        r.env.Site,
		Sites:       r.sites,
		Clock: func() (now, uptime int64) {
			c := r.clock.Now()
			return c.Time, c.Uptime
		},

		History:        r.history,
		Root:           root,
		Log:            r.log,
		VerifyFile:     func(ctx context.Context, f segments.FileMeta) error { return r.files.Verify(ctx, f) },
		CaughtUp:       r.caughtUp.Done(),
		MayDeleteFiles: r.mayDeleteFiles.Done(),
	})
}

// watchedSpace returns Environment.Space under the watchdog, or nil if that is nil.
func (r *Replica) watchedSpace() func() (disk.Space, error) {
	if r.env.Space == nil {
		return nil
	}
	return func() (disk.Space, error) {
		defer r.watchdog.Begin("measuring the free space")()
		return r.env.Space()
	}
}

// createState creates the state machine, Raft that feeds it, and the stream that reads from it.
func (r *Replica) createState() {
	s, env := r.settings, r.env
	fsm := raftfsm.New(raftfsm.Options{
		Topics:         r.topics,
		Tip:            r.tip,
		History:        r.history,
		Features:       s.Features,
		OutcomeWindow:  s.OutcomeWindow,
		RegistersLimit: s.RegistersLimit,
		RefusedPoint:   env.RefusedPoint,
		Halt:           r.Fail,
		Forgot:         func() { r.stream.DropTopics() },
		Published:      r.share.Note,
		Mismatch: func(err error) {
			r.mismatches.Add(1)
			r.log.Error("a data file that this node wrote differs from the checksum that the cluster has recorded, "+
				"so the node replaces it with another node's copy. The cause is a bug or a hardware fault: "+
				"check this node's memory and disk", "error", err)
		},
	})
	r.fsm = &stateMachine{FSM: fsm, restored: func() { r.warmUp.tipEmptied() }}

	r.raft = consensus.New(consensus.Options{
		ID:             s.ID,
		StartID:        s.StartID,
		Config:         s.Raft,
		Logs:           env.Logs,
		Stable:         env.Stable,
		Snapshots:      env.Snapshots,
		Transport:      env.Transport,
		State:          r.fsm,
		StateBytes:     func() int64 { return r.history.Stats().MemoryBytes + fsm.View().TopicBytes },
		SnapshotBytes:  s.SnapshotBytes,
		UnappliedBytes: s.HeapBytes / logShare,
		Space:          r.space.Status,
		CheckDisks:     func(log raftfsm.LogSize) error { return r.duties.CheckDisks(log) },
		Now:            r.clock.Now,
		Committed:      env.Committed,
		CommitIndex:    env.CommitIndex,
		Unique:         env.Unique,
		Stopping:       r.life.Done(),
		Fail:           r.Fail,
		Log:            r.log,
	})
	r.mayBeCopy = r.raft.Passive()

	source := recovery.Source{History: r.history, Tip: r.tip, Topics: r.topics}
	if r.cold != nil {
		source.StoreURL = r.cold.String()
	}
	sharedScans := &recovery.SharedScans{Now: time.Now, After: time.After, Busy: r.progress.recoveriesQueue}
	r.stream = subscription.NewStream(r, fsm, source, sharedScans, r.clock.Now, r.files.ReportMissing)
	r.catalog = &Catalog{fsm: fsm, topics: r.topics, tip: r.tip, history: r.history}
	r.warmUp = newWarmUp(source, r.raft.Pause, r.caughtUp.Done(), r.log.Named("tip"))
}

// createDuties creates the node's part in membership and compaction, and what it does when it leads.
func (r *Replica) createDuties() {
	s := r.settings
	r.voters = voters.New(voters.Options{
		Node:        member{r},
		Raft:        r.raft,
		ID:          s.ID,
		Incarnation: s.Incarnation,
		Features:    s.Features,
		Clock:       r.clock,
		Steady:      s.Steady,
		RemoveDead:  s.RemoveDead,
		Log:         r.log.Named("members"),
	})

	r.planner = &compaction.Planner{
		Enabled:      s.Compact,
		ID:           s.ID,
		Settings:     s.Compaction,
		LocalHistory: s.LocalHistory,
		FSM:          r.fsm.FSM,
		History:      r.history,
		Space:        r.space,
		Members:      r.voters.Storage,
		Now:          r.clock.Time,

		HasObjectStore: r.env.Objects != nil,
	}

	r.builder = &compaction.Builder{
		State:          r.fsm.FSM,
		History:        r.history,
		Space:          r.space,
		Pressure:       &r.pressure,
		Builds:         r.builds,
		Admission:      r.env.Admission,
		Rate:           s.CompactRate,
		HeapBytes:      s.HeapBytes,
		StoreFails:     func() bool { return r.cold != nil && r.cold.Stats().Problem != "" },
		MayDeleteFiles: r.mayDeleteFiles.Done(),
		CaughtUp:       r.caughtUp.Done(),
		Log:            r.log,
	}

	r.duties = &leader.Duties{
		Proposer:    r.raft,
		ID:          s.ID,
		Genesis:     s.genesis,
		LogSize:     r.raft.LogSize,
		ForgetEvery: s.ForgetEvery,
		State:       r.fsm.FSM,
		History:     r.history,
		Source:      r.stream.Source(),
		Voters:      r.voters,
		Clock:       r.clock,
		Space:       r.space,
		Offloader:   r.offloader,
		Builds:      r.builds,
		Planner:     r.planner,
		Pressure:    &r.pressure,
		Log:         r.log,

		TopicsPerEntry: s.TopicsPerEntry,
	}
	r.calls = leader.NewCalls(r.raft, r.duties)
}

// createErasure creates the node's part in erasures, and the leader's.
func (r *Replica) createErasure(consumers erasure.Consumers) {
	r.purger = &erasure.Purger{
		State:     r.fsm.FSM,
		History:   r.history,
		Repairer:  r.files,
		Offloader: r.offloader,
		Raft:      r.raft,
		Root:      r.watchdog.Files(r.env.Files),
		PurgeTip:  r.warmUp.purge,
		Barrier:   r.commitPurgeBarrier,
		CaughtUp:  r.caughtUp.Done(),
		Log:       r.log,
	}
	r.purger.Load()

	r.duties.Erasures = &erasure.Director{
		Consumers: consumers,
		State:     r.fsm.FSM,
		History:   r.history,
		Voters:    r.voters,
		Planner:   r.planner,
		Space:     r.space,
		Propose:   r.raft.Propose,
		Now:       r.clock.Time,
		Log:       r.log,

		TopicsPerEntry: r.settings.TopicsPerEntry,
	}
}
