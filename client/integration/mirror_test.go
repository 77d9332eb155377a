package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/client/mirror"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

// site is a cluster for the tests of mirrors.
type site struct {
	*client.Client
	t       *testing.T
	cluster *choraletest.Cluster
}

func newSite(t *testing.T) site {
	c := choraletest.Start(t)
	return site{Client: c.Client(), t: t, cluster: c}
}

// as returns the site with a new token.
func (s site) as(rights admin.Rights) site {
	secret, err := admin.New(s.Client).CreateToken(s.t.Context(), "limited", admin.TokenOptions{Rights: rights})
	s.check(err)
	s.Client = s.cluster.Dial(client.Options{Token: secret})
	return s
}

func (s site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// publish stores one atomic group.
func (s site) publish(unit ...client.Message) {
	s.t.Helper()
	p, err := s.Publisher(client.PublisherOptions{})
	s.check(err)
	defer p.Close(s.t.Context())
	_, err = p.PublishAtomic(s.t.Context(), unit...).Wait(s.t.Context())
	s.check(err)
}

// add stores an empty message in each topic.
func (s site) add(topics ...string) {
	s.t.Helper()
	for _, name := range topics {
		s.publish(client.Message{Topic: name})
	}
}

// read returns all messages except those of the audit log.
func (s site) read() (all []client.Delivery) {
	s.t.Helper()
	sub, err := s.Subscribe(s.t.Context(), client.SubscribeOptions{Filters: []string{"**"}, Until: client.AtTip()})
	s.check(err)
	for d, err := range sub.Messages(s.t.Context()) {
		s.check(err)
		if d.Topic != "_audit" {
			all = append(all, d)
		}
	}
	return all
}

// want checks the topics of all messages, which it gets separated by spaces.
func (s site) want(topics string) {
	s.t.Helper()
	var got []string
	for _, d := range s.read() {
		got = append(got, d.Topic)
	}
	if !slices.Equal(got, strings.Fields(topics)) {
		s.t.Fatalf("the cluster has %s, want %s", got, topics)
	}
}

// copyFrom runs a mirror up to the tip of a source. The defaults are the name "m" and the filter **.
func (s site) copyFrom(source site, o mirror.Options) error {
	o.UntilTip = true
	m, err := s.open(source, o)
	if err != nil {
		return err
	}
	return m.Run(s.t.Context())
}

func (s site) open(source site, o mirror.Options) (*mirror.Mirror, error) {
	if o.Name == "" {
		o.Name = "m"
	}
	if o.Filters == nil {
		o.Filters = []string{"**"}
	}
	return mirror.Open(s.t.Context(), source.Client, s.Client, o)
}

func (s site) wantError(err, kind error, text string) {
	s.t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(fmt.Sprint(err), text) {
		s.t.Fatalf("got %v, want %q with the text %q", err, kind, text)
	}
}

func TestMirrorCopiesOnce(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	headers := []client.Header{{Key: "k", Value: []byte("1")}, {Key: "\xff", Value: []byte{0}}, {Key: "k"}}
	a.publish(client.Message{Topic: "in/1", Headers: headers, Payload: []byte{0, 255}})
	a.add("out/1", "_services/kept/_1", "_services/left/_1")
	o := mirror.Options{Filters: []string{"in/**", "*/left/*", "_services/kept/*"}, Prefix: "from/a"}
	b.check(b.copyFrom(a, o))
	a.add("in/2")
	o.From = client.Tip() // it has no effect any more
	b.check(b.copyFrom(a, o))
	b.check(b.copyFrom(a, o))
	b.want("from/a/in/1 from/a/_services/kept/_1 from/a/in/2")

	original, copied := a.read()[0], b.read()[0]
	origin, ok := copied.Origin()
	if !ok || origin.Seq != original.Seq || !origin.Time.Equal(original.Time) ||
		!slices.Equal(origin.Clusters, []string{original.Position().Cluster()[:16]}) {
		t.Errorf("the origin is %v, %v", origin, ok)
	}
	if fmt.Sprint(copied.Headers[:3], copied.Payload) != fmt.Sprint(headers, original.Payload) {
		t.Errorf("the copy has the headers %q and the payload %q", copied.Headers, copied.Payload)
	}

	b.wantError(b.copyFrom(a, mirror.Options{Filters: o.Filters}), client.ErrRefused, `the prefix "from/a"`)
	b.wantError(b.copyFrom(a, mirror.Options{Prefix: o.Prefix}), client.ErrRefused, "in/**")
	b.wantError(b.copyFrom(a, mirror.Options{Prefix: "a/*"}), client.ErrInvalid, "prefix")
	b.wantError(b.copyFrom(a, mirror.Options{Filters: []string{"_audit"}}), client.ErrInvalid, "use a prefix")
	b.wantError(b.copyFrom(b, mirror.Options{Name: "self"}), client.ErrInvalid, "the same cluster")

	// A new mirror continues where a deleted one has stopped.
	state, err := mirror.Delete(t.Context(), b.Client, "m")
	b.check(err)
	if state.Messages != 3 || state.Prefix != o.Prefix {
		t.Errorf("deleted %+v", state)
	}
	_, err = mirror.Delete(t.Context(), b.Client, "m")
	b.wantError(err, client.ErrNoMirror, "")
	a.add("out/2")
	b.check(b.copyFrom(a, mirror.Options{From: client.AfterSeq(state.Position.Seq())}))
	b.want("from/a/in/1 from/a/_services/kept/_1 from/a/in/2 out/2")
}

func TestMirrorIsFenced(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	a.add("x/1")
	old, err := b.open(a, mirror.Options{})
	b.check(err)
	current, err := b.open(a, mirror.Options{})
	b.check(err)
	b.wantError(old.Run(t.Context()), client.ErrClaimLost, "has taken over")
	b.want("")

	// An instance with the wrong source doesn't disturb the current one.
	b.wantError(b.copyFrom(b, mirror.Options{}), client.ErrOtherCluster, "source: ")
	ended := make(chan error)
	go func() { ended <- current.Run(t.Context()) }()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	wait.Until(ctx, time.Millisecond, func() bool { return current.Status().Messages == 1 })
	b.want("x/1")

	_, err = mirror.Delete(t.Context(), b.Client, "m")
	b.check(err)
	a.add("x/2")
	b.wantError(<-ended, client.ErrNoMirror, "")
	b.want("x/1")
	if s := current.Status(); s.Messages != 1 || !s.Oldest.Equal(a.read()[1].Time) {
		t.Errorf("the status is %+v, want the time of the message that wasn't stored", s)
	}
}

func TestMirrorsInBothDirections(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	rounds := func() {
		for range 2 {
			b.check(b.copyFrom(a, mirror.Options{}))
			a.check(a.copyFrom(b, mirror.Options{Prefix: "b"}))
		}
	}
	a.add("question")
	b.add("news")
	rounds()
	// A program passes on the headers of its input.
	b.publish(client.Message{Topic: "answer", Headers: b.read()[1].Headers})
	rounds()
	a.want("question b/news b/answer")
	b.want("news question answer")
}

func TestMirrorStopsAtAGap(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	b.check(b.copyFrom(a, mirror.Options{}))
	a.add("lost/1", "later/1")
	_, err := admin.New(a.Client).SetRetention(t.Context(), admin.RetentionPolicy{Filter: "lost/**", MaxAge: time.Second})
	a.check(err)
	a.until("the message expires", func() bool {
		_, err := a.Get(t.Context(), "lost/1", client.GetOptions{})
		return errors.Is(err, client.ErrNoMessage)
	})
	for range 2 {
		b.wantError(b.copyFrom(a, mirror.Options{}), client.ErrExpired, "lost/")
	}
	gaps := 0
	b.check(b.copyFrom(a, mirror.Options{OnExpired: func(client.Gap) { gaps++ }}))
	b.check(b.copyFrom(a, mirror.Options{}))
	b.want("later/1")
	if gaps == 0 {
		t.Error("the gap wasn't reported")
	}
}

// warnings collects the kinds of a mirror's warnings.
type warnings struct {
	mu    sync.Mutex
	kinds []string
}

func (w *warnings) add(warning mirror.Warning) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.kinds = append(w.kinds, string(warning.Kind))
}

func (w *warnings) want(t *testing.T, kinds string) {
	t.Helper()
	if got := strings.Join(w.kinds, " "); got != kinds {
		t.Errorf("the warnings are %q, want %q", got, kinds)
	}
}

// TestMirrorLeavesNoHole checks that nothing is stored after a commit that the target has refused.
func TestMirrorLeavesNoHole(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	large := make([]byte, 1<<20)
	for range 2 { // each group gets its own commit, and all commits are in flight together
		a.publish(client.Message{Topic: "large", Payload: large}, client.Message{Topic: "large", Payload: large})
		a.add("small")
	}
	b.wantError(b.as(admin.Rights{Publish: []string{"m", "small"}}).copyFrom(a, mirror.Options{}),
		client.ErrDenied, "target: ")
	b.want("")
	b.check(b.copyFrom(a, mirror.Options{}))
	b.want("large large small large large small")

	// Each group came in two responses. The messages of one commit have the same time.
	if all := b.read(); !all[0].Time.Equal(all[1].Time) || !all[3].Time.Equal(all[4].Time) {
		t.Error("a group was divided")
	}
}

func TestMirrorPassesAnyMessage(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	var w warnings
	full := client.Header{Key: "k", Value: make([]byte, 65531)}
	forged := client.Header{Key: client.HeaderOrigin, Value: make([]byte, 490)}
	large := client.Message{Topic: "large", Payload: make([]byte, 64<<10+1)}
	a.publish(client.Message{Topic: "full", Headers: []client.Header{full}, Payload: large.Payload[1:]})
	a.publish(client.Message{Topic: "forged", Headers: []client.Header{full, forged}})
	a.add(strings.Repeat("x/", 31)+"x", strings.Repeat("x", 1024))
	a.publish(large, client.Message{Topic: "small"}, large)
	_, err := admin.New(b.Client).ChangeSettings(t.Context(), admin.Settings{PayloadLimit: 64 << 10})
	b.check(err)
	o := mirror.Options{Prefix: "p", OnWarning: w.add}
	b.check(b.copyFrom(a, o))
	a.publish(large) // nothing is left of this commit
	a.delete(strings.Repeat("x", 1024))
	b.check(b.copyFrom(a, o))
	b.want("p/full p/small")
	w.want(t, "omitted omitted omitted omitted omitted omitted")
	if state, err := mirror.Delete(t.Context(), b.Client, "m"); state.Omitted != 6 || state.Messages != 2 {
		t.Errorf("the target has counted %+v, %v", state, err)
	}
}

func TestMirroredSeq(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	for range 3 {
		a.add("x/1", "other", "x/2")
		b.add("p/x/own")
		b.check(b.copyFrom(a, mirror.Options{Filters: []string{"x/*"}, Prefix: "p"}))
	}
	for seq, want := range []uint64{0, 2, 2, 3, 5, 5, 6, 8, 8, 9, 9} {
		if got, err := mirror.TargetSeq(t.Context(), b.Client, "m", uint64(seq)); got != want || err != nil {
			t.Errorf("seq %d becomes %d, %v, want %d", seq, got, err, want)
		}
	}
}

func TestMirrorOfAHugeGroup(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	a.add("first")
	a.publish(slices.Repeat([]client.Message{{Topic: "x"}}, 65_001)...)
	b.wantError(b.copyFrom(a, mirror.Options{NeverSplit: true}), mirror.ErrTooLarge, "seq 65002")
	b.want("first")
	var w warnings
	b.check(b.copyFrom(a, mirror.Options{OnWarning: w.add}))
	w.want(t, "split")
	if got := len(b.read()); got != 65_002 {
		t.Errorf("the target has %d messages", got)
	}
}

// TestMirrorToATargetThatRecordsPublishers copies messages that fit into a commit only without their new publisher.
func TestMirrorToATargetThatRecordsPublishers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	_, err := admin.New(b.Client).ChangeSettings(t.Context(), admin.Settings{RecordPublisher: admin.On})
	b.check(err)
	a.publish(slices.Repeat([]client.Message{{Topic: "x", Payload: make([]byte, 4000)}}, 4090)...)
	b.wantError(b.copyFrom(a, mirror.Options{NeverSplit: true}), mirror.ErrTooLarge, "one atomic group")
	var w warnings
	b.check(b.copyFrom(a, mirror.Options{OnWarning: w.add}))
	w.want(t, "split")
	if got := len(b.read()); got != 4090 {
		t.Errorf("the target has %d messages", got)
	}
}
