package raftfsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm/members"
	"chorale/segments"

	"github.com/cockroachdb/datadriven"
)

// TestTranscripts runs testdata: entries in, outcomes and state out.
//
//	settings topics=N
//	genesis [topics=N] [segment=BYTES] [retention=S] [producers=N] [bytes=N]
//	publish [time=S] [wall=DURATION] [confirmed]
//	                         one entry at an uptime in seconds; the wall clock says as many
//	                         ns, or wall. Each line of the input is an atomic batch, such as
//	    a/b x, c/d?7 y       (payload x to a/b, and y to c/d if its last seq is 7);
//	                         "batch [producer=p number=n]" starts a further batch
//	flip bit=N               publish with a bit of the entry flipped
//	build                    builds files and commits their edits
//	edit                     removes the oldest file
//	plan [first=N last=N] [stores=N] [without=I]
//	                         to compact the files from seq first to seq last, the
//	                         I-th left out
//	store plan=INDEX [first=N last=N] [short] [trims]
//	                         replaces the files with one store, or with one store per
//	                         input line (ANCESTOR MESSAGES). short leaves out one
//	                         message. trims declares that the edit deletes messages.
//	drop                     each line is a file: the first seq of its range, and which
//	                         file of the range it is, from 0
//	abandon plan=INDEX
//	retain [age=S] [bytes=N]
//	expire oldest=SEQ [time=S]
//	rules                    each line of the input is a rule: FILTER [age=S] [bytes=N]
//	floors [time=S]          each line is a floor: SEQ and its rule
//	forget ID...
//	member OP ID [folder=N] [voter] [data]
//	features N               raises the feature level
//	version features=N       further machines read feature levels up to N
//	entry BYTES              applies raw bytes, given in hexadecimal
//	new                      begins again with nothing
//	topics, producers, stream, pending, view, active, kept
//	snapshot NAME [OTHER]    keeps a snapshot, and says whether it is like OTHER
//	restore NAME [fresh]     into this machine, or into a new one over the same files
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata/transcripts", func(t *testing.T, path string) {
		tr := &transcript{fixture: newFixture(t, 0), snapshots: make(map[string][]byte)}
		datadriven.RunTest(t, path, tr.run)
	})
}

// tick is a unit of uptime in a transcript, and of ages.
const tick = int64(time.Second)

type transcript struct {
	*fixture
	snapshots map[string][]byte
}

func (tr *transcript) run(t *testing.T, d *datadriven.TestData) string {
	switch d.Cmd {
	case "new":
		tr.restart(0)
		return ""
	case "genesis":
		g := Genesis{Cluster: testCluster, Settings: Settings{SegmentBytes: 1 << 20, PayloadLimit: 1 << 20}}
		d.MaybeScanArgs(t, "segment", &g.Settings.SegmentBytes)
		d.MaybeScanArgs(t, "topics", &g.Settings.TopicLimit)
		d.MaybeScanArgs(t, "retention", &g.ProducerRetention)
		g.ProducerRetention *= tick
		r := tr.apply(Encode(g))
		d.MaybeScanArgs(t, "producers", &tr.fsm.state.producers.maxProducers)
		d.MaybeScanArgs(t, "bytes", &tr.fsm.state.producers.maxBytes)
		return tr.answer(r)
	case "settings":
		var change Settings
		d.ScanArgs(t, "topics", &change.TopicLimit)
		return tr.answer(tr.apply(Encode(change)))

	// Messages.
	case "publish":
		var now int64
		d.MaybeScanArgs(t, "time", &now)
		clock := Clock{Time: now, Uptime: now * tick, Confirmed: d.HasArg("confirmed")}
		if d.HasArg("wall") {
			var wall string
			d.ScanArgs(t, "wall", &wall)
			ahead, err := time.ParseDuration(wall)
			if err != nil {
				t.Fatal(err)
			}
			clock.Time = int64(ahead)
		}
		return tr.answer(tr.apply(EncodePublish(clock, parseBatches(t, d.Input))))
	case "flip":
		var bit int
		d.ScanArgs(t, "bit", &bit)
		b := EncodePublish(at(1), parseBatches(t, d.Input))
		b[bit/8] ^= 1 << (bit % 8)
		return tr.answer(tr.apply(b))

	// Files and compaction jobs.
	case "build":
		tr.build()
		return tr.files()
	case "edit":
		var e segments.Edit
		if files := tr.history.Manifest().Files; len(files) > 0 {
			e.Remove = []segments.Hash{files[0].Hash}
		} else {
			e.Remove = []segments.Hash{{1}}
		}
		return tr.answer(tr.apply(Encode(e))) + tr.files()
	case "plan":
		return tr.answer(tr.apply(Encode(tr.plan(t, d))))
	case "store":
		return tr.answer(tr.apply(Encode(tr.store(t, d)))) + tr.files()
	case "abandon":
		var plan uint64
		d.ScanArgs(t, "plan", &plan)
		return tr.answer(tr.apply(Encode(CancelJob{plan})))

	// Retention.
	case "retain":
		var r Retention
		d.MaybeScanArgs(t, "age", &r.Age)
		r.Age *= tick
		d.MaybeScanArgs(t, "bytes", &r.Bytes)
		return tr.answer(tr.apply(Encode(SetRetention{Retention: r})))
	case "expire":
		var x Expire
		d.ScanArgs(t, "oldest", &x.Oldest)
		d.MaybeScanArgs(t, "time", &x.Uptime)
		x.Uptime *= tick
		return tr.answer(tr.apply(Encode(x))) + tr.files()
	case "drop":
		return tr.answer(tr.apply(Encode(tr.drop(d)))) + tr.files()
	case "rules":
		return tr.answer(tr.apply(Encode(parseRules(d))))
	case "floors":
		return tr.answer(tr.apply(Encode(parseRise(t, d))))
	case "forget":
		c := Forget{Topics: make([]uint32, len(d.CmdArgs))}
		for i, arg := range d.CmdArgs {
			fmt.Sscan(arg.Key, &c.Topics[i])
		}
		return tr.answer(tr.apply(Encode(c))) +
			fmt.Sprintf("forgotten: %v\n", tr.fsm.TrimPoints().Deletions().ExpiredEnds().List())

	// Members and versions.
	case "member":
		return tr.answer(tr.apply(Encode(memberChange(t, d)))) + tr.members()
	case "features":
		var l FeatureLevel
		fmt.Sscan(d.CmdArgs[0].Key, &l)
		return tr.answer(tr.apply(Encode(RaiseFeatures{l})))
	case "version":
		var l uint64
		d.ScanArgs(t, "features", &l)
		tr.newest = FeatureLevel(l)
		return ""
	case "entry":
		var b []byte
		fmt.Sscanf(d.CmdArgs[0].String(), "%x", &b)
		return tr.answer(tr.apply(b))

	// Snapshots.
	case "snapshot":
		return tr.keep(d)
	case "restore":
		if d.HasArg("fresh") {
			tr.open()
		}
		if err := tr.restore(tr.snapshots[d.CmdArgs[0].String()]); err != nil {
			return fmt.Sprintf("refused: %v\n", err)
		}
		return tr.members()
	}
	return tr.show(t, d.Cmd)
}

func parseRule(fields []string) retention.Rule {
	r := retention.Rule{Filter: fields[0]}
	for _, f := range fields[1:] {
		if n, _ := fmt.Sscanf(f, "age=%d", &r.Age); n > 0 {
			r.Age *= tick
		}
		fmt.Sscanf(f, "bytes=%d", &r.Bytes)
	}
	return r
}

func parseRules(d *datadriven.TestData) (c SetRules) {
	for line := range strings.Lines(d.Input) {
		c.Rules = append(c.Rules, parseRule(strings.Fields(line)))
	}
	return c
}

func parseRise(t *testing.T, d *datadriven.TestData) (x Trim) {
	d.MaybeScanArgs(t, "time", &x.Uptime)
	x.Uptime *= tick
	for line := range strings.Lines(d.Input) {
		f := RulePoint{Rule: parseRule(strings.Fields(line)[1:])}
		fmt.Sscan(line, &f.Seq)
		x.Points = append(x.Points, f)
	}
	return x
}

func memberChange(t *testing.T, d *datadriven.TestData) members.Change {
	c := members.Change{ID: d.CmdArgs[1].Key, Voter: d.HasArg("voter"), HasData: d.HasArg("data")}
	for c.Op = members.Join; c.Op.String() != d.CmdArgs[0].Key; {
		c.Op++
	}
	d.MaybeScanArgs(t, "folder", (*uint64)(&c.Incarnation))
	return c
}

func (tr *transcript) members() string {
	var b strings.Builder
	list, _ := tr.fsm.Members()
	for _, m := range list {
		fmt.Fprintf(&b, "%s: folder %d, voter %v, removed %v, changed %d\n",
			m.ID, m.Incarnation, m.Voter, m.Removed, m.Changed)
	}
	return b.String()
}

// plan names the files from seq first to seq last, or one that does not exist.
func (tr *transcript) plan(t *testing.T, d *datadriven.TestData) segments.Job {
	var first, last uint64
	p := segments.Job{Cuts: []string{"b"}}
	d.MaybeScanArgs(t, "first", &first)
	d.MaybeScanArgs(t, "last", &last)
	d.MaybeScanArgs(t, "cuts", &p.Cuts)
	for _, f := range tr.history.Manifest().Files {
		if f.First >= first && f.Last <= last {
			p.Inputs = append(p.Inputs, f.Hash)
		}
	}
	if len(p.Inputs) == 0 {
		p.Inputs = []segments.Hash{{1}}
	}
	if d.HasArg("without") {
		var i int
		d.ScanArgs(t, "without", &i)
		p.Inputs = slices.Delete(p.Inputs, i, i+1)
	}
	return p
}

// store replaces files by a store, which exists nowhere.
func (tr *transcript) store(t *testing.T, d *datadriven.TestData) segments.Edit {
	e := segments.Edit{Remove: tr.plan(t, d).Inputs}
	d.ScanArgs(t, "plan", &e.Job)
	m := segments.FileMeta{Bytes: 1000, Hash: segments.Hash{5}, Tier: 1, Topics: 1, FirstTopic: "a", LastTopic: "a"}
	for _, f := range tr.history.Manifest().Files {
		if !slices.Contains(e.Remove, f.Hash) {
			continue
		}
		if m.Messages == 0 {
			m.First, m.FirstTime = f.First, f.FirstTime
		}
		m.Last, m.LastTime = f.Last, f.LastTime
		m.Messages += f.Messages
	}
	if d.HasArg("short") {
		m.Messages--
	}
	e.Trims = d.HasArg("trims")
	if d.Input == "" {
		e.Add = []segments.FileMeta{m}
	}
	for line := range strings.Lines(d.Input) {
		fmt.Sscan(line, &m.FirstTopic, &m.Messages)
		m.LastTopic = m.FirstTopic
		m.Hash[0]++
		e.Add = append(e.Add, m)
	}
	return e
}

// drop names files, or one that does not exist.
func (tr *transcript) drop(d *datadriven.TestData) (x DropFiles) {
	m := tr.history.Manifest()
	for line := range strings.Lines(d.Input) {
		var first uint64
		var file int
		fmt.Sscan(line, &first, &file)
		h := segments.Hash{1}
		if i := m.Find(first); i+file < len(m.Files) {
			h = m.Files[i+file].Hash
		}
		x.Files = append(x.Files, h)
	}
	return x
}

func (tr *transcript) keep(d *datadriven.TestData) string {
	if _, err := tr.fsm.Snapshot(); err != nil {
		return fmt.Sprintf("error: %v\n", err)
	}
	s := tr.snapshot()
	name := d.CmdArgs[0].String()
	tr.snapshots[name] = s
	if len(d.CmdArgs) == 1 {
		return ""
	}
	other := d.CmdArgs[1].Key
	if string(tr.snapshots[other]) != string(s) {
		return fmt.Sprintf("differs from %s\n", other)
	}
	return fmt.Sprintf("same bytes as %s\n", other)
}

func (tr *transcript) show(t *testing.T, what string) string {
	var b strings.Builder
	switch what {
	case "topics":
		stats, _ := tr.fsm.AllTopicStats()
		for id := range stats.Len() {
			if s, name := stats.At(id), tr.topics.Name(id); s.LastSeq > 0 || name != "" {
				fmt.Fprintf(&b, "%d %s: %d messages, %d bytes, last %d\n", id, name, s.Messages, s.Bytes, s.LastSeq)
			}
		}
		if b.Len() == 0 {
			return "none\n"
		}

	case "producers":
		p := tr.fsm.state.producers
		for slot := p.active.oldest; slot != none; slot = p.slots.At(slot).links[amongAll].newer {
			x := p.slots.At(slot)
			fmt.Fprintf(&b, "%s: last %d, seen %d;%s\n",
				strings.TrimRight(string(x.id[:]), "\x00"), x.last, x.seen/tick, spans(x))
		}
		if b.Len() == 0 {
			return "none\n"
		}

	case "stream":
		for _, r := range tr.stream() {
			fmt.Fprintf(&b, "%d prev %d time %d %s %s\n", r.Seq(), r.Prev(), r.Time(), tr.topics.Name(r.Topic()), r.Payload())
		}

	case "pending":
		for _, s := range tr.history.Pending() {
			fmt.Fprintf(&b, "%d to %d, closed %v\n", s.First, s.Last, s.Sealed)
		}

	case "view":
		v := tr.fsm.View()
		fmt.Fprintf(&b, "index %d, seq %d, time %d, producers %d, tip %d to %d\n",
			v.Index, v.LastSeq, v.LastTime, v.Producers, tr.tip.First(), tr.tip.Head())
		if v.Features > 1 {
			fmt.Fprintf(&b, "feature level %d\n", v.Features)
		}

	case "kept":
		s := tr.fsm.Subtrees()
		for _, r := range s.Rules {
			fmt.Fprintf(&b, "%s age %d bytes %d\n", r.Filter, r.Age/tick, r.Bytes)
		}
		for _, f := range s.TrimPoints.List() {
			fmt.Fprintf(&b, "%s: deleted before seq %d\n", f.Filter, f.Seq)
		}

	case "active":
		p, _ := tr.fsm.Job()
		if p.Index == 0 {
			return "no plan\n"
		}
		fmt.Fprintf(&b, "plan %d: %d files, at most %d stores\n", p.Index, len(p.Inputs), p.Stores())
		for _, f := range p.TrimPoints.List() {
			fmt.Fprintf(&b, "drops messages before seq %d from %s\n", f.Seq, f.Filter)
		}

	default:
		t.Fatalf("unknown command %q", what)
	}
	return b.String()
}

func spans(p *producer) string {
	if p.last == 0 {
		return ""
	}
	var b strings.Builder
	for _, r := range append(slices.Clone(p.spans), p.newest) {
		fmt.Fprintf(&b, " [%d to %d %v %d", r.first, r.end()-1, r.kind, r.seq)
		if r.kind == Stored {
			fmt.Fprintf(&b, " x%d", r.detail)
		}
		b.WriteByte(']')
	}
	return b.String()
}

func (tr *transcript) files() string {
	var b strings.Builder
	for _, f := range tr.history.Manifest().Files {
		fmt.Fprintf(&b, "file %d to %d", f.First, f.Last)
		if f.Tier > 0 {
			fmt.Fprintf(&b, ": a store of %d messages below %s", f.Messages, f.FirstTopic)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// answer prints a Result, and the reason if the state machine has halted.
func (tr *transcript) answer(r Result) string {
	var b strings.Builder
	for i, list := range r.Outcomes {
		if len(r.Outcomes) > 1 {
			fmt.Fprintf(&b, "batch %d\n", i+1)
		}
		for _, o := range list {
			fmt.Fprintf(&b, "%v", o.Kind)
			if o.Kind != OutcomeForgotten && o.Kind != ProducerUnknown && o.Kind != TooManyTopics {
				fmt.Fprintf(&b, " %d", o.Seq)
			}
			if o.Kind == NumberReused {
				fmt.Fprintf(&b, " at atomic batch %d", o.Index)
			}
			if o.Kind == ConditionFailed {
				fmt.Fprintf(&b, " at message %d", o.Index)
			}
			fmt.Fprintf(&b, ", atomic batches %d\n", o.AtomicBatches)
		}
	}
	if r.Err != nil {
		fmt.Fprintf(&b, "error: %v\n", r.Err)
	}
	return b.String()
}

// stream reads all messages of the history.
func (f *fixture) stream() []message.Record {
	f.tb.Helper()
	all, err := topic.ParseFilters("**")
	if err != nil {
		f.tb.Fatal(err)
	}
	r := f.history.NewReader(topic.NewSelection(f.topics, all), f.history.Oldest()-1)
	defer r.Close()
	var out []message.Record
	for {
		b, p, err := r.Read(nil, 1<<20)
		if err != nil {
			f.tb.Fatal(err)
		}
		if p.Count == 0 {
			return out
		}
		for len(b) > 0 {
			out = append(out, first(b))
			b = skip(b, 1)
		}
	}
}

func parseBatches(t *testing.T, input string) [][]byte {
	var batches [][]byte
	var b message.Builder
	var producer message.ProducerID
	var number uint64
	flush := func() {
		if b.Count() > 0 {
			batches = append(batches, b.Encode(nil, producer))
		}
		b.Reset()
		producer, number = message.ProducerID{}, 0
	}

	for _, line := range strings.Split(strings.TrimSpace(input), "\n") {
		// A line such as "batch producer=p number=3" begins a new batch.
		if rest, ok := strings.CutPrefix(line, "batch"); ok {
			flush()
			for _, arg := range strings.Fields(rest) {
				key, value, _ := strings.Cut(arg, "=")
				switch key {
				case "producer":
					copy(producer[:], value)
				case "number":
					fmt.Sscanf(value, "%d", &number)
				default:
					t.Fatalf("unknown argument %q", arg)
				}
			}
			continue
		}

		// Any other line is an atomic batch. A prefix such as "5 * " repeats it.
		atomicBatch, times := line, 1
		if head, rest, ok := strings.Cut(line, " * "); ok {
			fmt.Sscanf(head, "%d", &times)
			atomicBatch = rest
		}
		for range times {
			b.Add(number, parseAtomicBatch(atomicBatch)...)
			if number > 0 {
				number++
			}
		}
	}

	flush()
	return batches
}

func parseAtomicBatch(line string) (entries []message.Entry) {
	for _, m := range strings.Split(line, ", ") {
		name, payload, _ := strings.Cut(m, " ")
		e := message.Entry{Draft: message.Draft{Payload: []byte(payload)}}
		if topic, want, ok := strings.Cut(name, "?"); ok {
			name = topic
			e.Expected = new(uint64)
			fmt.Sscanf(want, "%d", e.Expected)
		}
		e.Topic = name
		entries = append(entries, e)
	}
	return entries
}
