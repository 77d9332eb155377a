package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/client/mirror"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/choraletest"

	"google.golang.org/grpc"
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
	must.OK(s.t, err)
}

// publish stores one atomic batch.
func (s site) publish(messages ...client.Message) {
	s.t.Helper()
	p, err := s.Publisher(client.PublisherOptions{})
	s.check(err)
	defer p.Close(s.t.Context())
	_, err = p.PublishAtomic(s.t.Context(), messages...).Wait(s.t.Context())
	s.check(err)
}

// add stores an empty message in each topic.
func (s site) add(topics ...string) {
	s.t.Helper()
	for _, name := range topics {
		s.publish(client.Message{Topic: name})
	}
}

// read returns all messages except the checkpoints of the mirror "m".
func (s site) read() (all []client.Delivery) {
	s.t.Helper()
	sub, err := s.Subscribe(s.t.Context(), client.SubscribeOptions{Filters: []string{"**"}, Until: client.AtTip()})
	s.check(err)
	for d, err := range sub.Messages(s.t.Context()) {
		s.check(err)
		if d.Topic != "m" {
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

func (s site) delete(filter string) {
	s.t.Helper()
	_, err := admin.New(s.Client).Delete(s.t.Context(), filter)
	s.check(err)
}

func (s site) erase(filter string) {
	s.t.Helper()
	_, err := admin.New(s.Client).Erase(s.t.Context(), filter)
	s.check(err)
}

func (s site) until(what string, reached func() bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*time.Minute)
	defer cancel()
	wait.Until(ctx, 100*time.Millisecond, reached)
	if ctx.Err() != nil {
		s.t.Fatalf("it never happens that %s", what)
	}
}

// expire makes retention remove the messages of a topic.
func (s site) expire(name string) {
	s.t.Helper()
	_, err := admin.New(s.Client).SetRetention(s.t.Context(), admin.RetentionPolicy{Filter: name, MaxAge: time.Second})
	s.check(err)
	s.until("the messages expire", func() bool {
		_, err := s.Get(s.t.Context(), name, client.GetOptions{})
		return errors.Is(err, client.ErrNoMessage)
	})
}

// newMirroredSites returns two sites, with a mirror from the first to the second.
func newMirroredSites(t *testing.T, c mirror.Config) (source, target site) {
	source, target = newSite(t), newSite(t)
	target.check(target.create(source, c))
	return source, target
}

// create creates the mirror "m". The default filter is **.
func (s site) create(source site, c mirror.Config) error {
	if c.Filters == nil {
		c.Filters = []string{"**"}
	}
	return mirror.Create(s.t.Context(), source.Client, s.Client, "m", c)
}

func (s site) open(source site, o mirror.Options) (*mirror.Mirror, error) {
	return mirror.Open(s.t.Context(), source.Client, s.Client, "m", o)
}

// copyFrom runs the mirror up to the tip of a source.
func (s site) copyFrom(source site, o mirror.Options) error {
	o.UntilTip = true
	m, err := s.open(source, o)
	if err != nil {
		return err
	}
	return m.Run(s.t.Context())
}

func (s site) wantError(err, kind error, text string) {
	s.t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(fmt.Sprint(err), text) {
		s.t.Fatalf("got %v, want %q with the text %q", err, kind, text)
	}
}

func TestMirrorCopiesOnce(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{Filters: []string{"in/**"}, Prefix: "from/a"})
	headers := []client.Header{{Key: "k", Value: []byte("1")}, {Key: "\xff", Value: []byte{0}}, {Key: "k"}}
	a.publish(client.Message{Topic: "in/1", Headers: headers, Payload: []byte{0, 255}})
	a.add("out/1")
	b.check(b.copyFrom(a, mirror.Options{}))
	a.add("in/2")
	b.check(b.copyFrom(a, mirror.Options{}))
	b.check(b.copyFrom(a, mirror.Options{}))
	b.want("from/a/in/1 from/a/in/2")

	original, copied := a.read()[0], b.read()[0]
	origin, ok := copied.Origin()
	if !ok || origin.Seq != original.Seq || !origin.Time.Equal(original.Time) ||
		!slices.Equal(origin.Clusters, []string{original.Position().Cluster()[:16]}) {
		t.Errorf("the origin is %v, %v", origin, ok)
	}
	if fmt.Sprint(copied.Headers[:3], copied.Payload) != fmt.Sprint(headers, original.Payload) {
		t.Errorf("the copy has the headers %q and the payload %q", copied.Headers, copied.Payload)
	}

	b.wantError(b.create(a, mirror.Config{}), mirror.ErrExists, "the topic m")
	b.wantError(b.create(a, mirror.Config{Prefix: "a/*"}), client.ErrInvalid, "prefix")
	b.wantError(b.create(a, mirror.Config{Filters: []string{"_audit"}}), client.ErrInvalid, "use a prefix")
	a.wantError(a.create(a, mirror.Config{}), client.ErrInvalid, "the same cluster")
}

func TestMirrorRefusesWithoutItsCheckpoint(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	a.add("x/1")
	b.check(b.copyFrom(a, mirror.Options{}))
	a.add("x/2")

	b.add("m")
	b.wantError(b.copyFrom(a, mirror.Options{}), mirror.ErrNoCheckpoint, "ends with another message")
	b.delete("m")
	for range 2 { // a supervisor tries again
		b.wantError(b.copyFrom(a, mirror.Options{}), mirror.ErrNoCheckpoint, "is empty")
	}

	// The last copy says where to continue.
	origin, _ := b.read()[0].Origin()
	b.check(b.create(a, mirror.Config{From: client.AfterSeq(origin.Seq)}))
	b.check(b.copyFrom(a, mirror.Options{}))
	b.want("x/1 x/2")
}

// TestMirrorOutlivesRetention lets the checkpoint's message expire, with the rights that the guide gives a mirror.
func TestMirrorOutlivesRetention(t *testing.T) {
	t.Parallel()
	a, operator := newSite(t), newSite(t)
	b := operator.as(admin.Rights{Publish: []string{"x/**", "m"}, Subscribe: []string{"m"}})
	b.check(b.create(a, mirror.Config{}))
	a.add("x/1")
	b.check(b.copyFrom(a, mirror.Options{}))

	a.add("x/2")
	operator.expire("m")
	b.wantError(b.create(a, mirror.Config{}), mirror.ErrExists, "a checkpoint")
	opened, err := b.open(a, mirror.Options{UntilTip: true})
	b.check(err)
	operator.expire("m") // this time under a running instance
	b.check(opened.Run(t.Context()))
	operator.want("x/1 x/2")

	// Deleting the topic still removes the mirror, although the topic has no message.
	operator.expire("m")
	preview, err := admin.New(operator.Client).PreviewDeletion(t.Context(), "m")
	b.check(err)
	must.Equal(t, preview.Examples, []string{"m"})
	operator.delete("m")
	b.wantError(b.copyFrom(a, mirror.Options{}), mirror.ErrNoCheckpoint, "is empty")
}

// TestMirrorTakesOverFromABusyInstance has the old instance commit whenever the new one has read a checkpoint.
func TestMirrorTakesOverFromABusyInstance(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	old, err := b.open(a, mirror.Options{})
	b.check(err)
	ended := make(chan error, 1)
	go func() { ended <- old.Run(t.Context()) }()

	// Between reading the checkpoint and storing it again, the new instance subscribes to the source.
	var topics []string
	commitMore := func(
		ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if method == api.Stream_Subscribe_FullMethodName {
			topics = append(topics, fmt.Sprint("x/", len(topics)))
			a.add(topics[len(topics)-1])
			b.until("the old instance commits or ends", func() bool {
				return len(ended) > 0 || old.Status().Messages == uint64(len(topics))
			})
		}
		return open(ctx, d, cc, method, o...)
	}
	watched, options := a, []grpc.DialOption{grpc.WithChainStreamInterceptor(commitMore)}
	watched.Client = a.cluster.Dial(client.Options{DialOptions: options})

	b.check(b.copyFrom(watched, mirror.Options{}))
	b.wantError(<-ended, mirror.ErrTakenOver, "has taken over")
	b.want(strings.Join(topics, " "))
}

func TestMirrorsInARing(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	c := newSite(t)
	c.check(c.create(b, mirror.Config{}))
	a.check(a.create(c, mirror.Config{Prefix: "c"})) // the copy of a checkpoint would show as c/m
	rounds := func() {
		for range 2 {
			b.check(b.copyFrom(a, mirror.Options{}))
			c.check(c.copyFrom(b, mirror.Options{}))
			a.check(a.copyFrom(c, mirror.Options{}))
		}
	}

	a.add("question")
	b.add("news")
	rounds()

	// A program passes on the headers of its inputs.
	checkpoint, err := b.Get(t.Context(), "m", client.GetOptions{})
	b.check(err)
	b.publish(client.Message{Topic: "answer", Headers: slices.Concat(checkpoint.Headers, b.read()[1].Headers)})
	rounds()

	a.want("question c/news c/answer")
	b.want("news question answer")
	c.want("news question answer")
}

func TestMirrorDeletesNothing(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{Filters: []string{"c/*/x", "c/*/y"}})
	a.add("c/1/x", "c/1/y", "c/secret/x", "other")
	b.check(b.copyFrom(a, mirror.Options{}))

	var texts []string
	o := mirror.Options{UntilTip: true, OnWarning: func(w mirror.Warning) { texts = append(texts, w.Text) }}
	a.delete("c/1/**")
	a.delete("other")
	a.erase("c/secret/x")
	a.add("c/1/x")
	m, err := b.open(a, o)
	b.check(err)
	b.check(m.Run(t.Context()))
	b.check(b.copyFrom(a, o))

	if len(texts) != 2 || m.Status().Deletions != 2 {
		t.Fatalf("the mirror has counted %d deletions and logged %q, want 2", m.Status().Deletions, texts)
	}
	if !strings.Contains(texts[1], "erased") || strings.Contains(texts[1], "secret") {
		t.Errorf("got %q, want an erasure without its name", texts[1])
	}

	b.want("c/1/x c/1/y c/secret/x c/1/x")
}

func TestMirrorIsFenced(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	a.add("x/1")
	old, err := b.open(a, mirror.Options{})
	b.check(err)
	current, err := b.open(a, mirror.Options{})
	b.check(err)
	b.wantError(old.Run(t.Context()), mirror.ErrTakenOver, "has taken over")
	b.want("")

	// An instance with the wrong source doesn't disturb the current one.
	b.wantError(b.copyFrom(b, mirror.Options{}), client.ErrOtherCluster, "source: ")
	ended := make(chan error)
	go func() { ended <- current.Run(t.Context()) }()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	wait.Until(ctx, time.Millisecond, func() bool { return current.Status().Messages == 1 })
	b.want("x/1")

	b.delete("m")
	a.add("x/2")
	b.wantError(<-ended, mirror.ErrNoCheckpoint, "up to seq 1")
	b.want("x/1")
	if s := current.Status(); s.Messages != 1 || !s.Oldest.Equal(a.read()[1].Time) {
		t.Errorf("the status is %+v, want the time of the message that wasn't stored", s)
	}
}

func TestMirrorStopsAtAGap(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	b.check(b.copyFrom(a, mirror.Options{}))
	a.add("lost/1", "later/1")
	a.expire("lost/1")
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
	kinds []string
}

func (w *warnings) add(warning mirror.Warning) {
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
	a, b := newMirroredSites(t, mirror.Config{})
	large := make([]byte, 1<<20)
	for range 2 { // each atomic batch gets its own commit
		a.publish(client.Message{Topic: "large", Payload: large}, client.Message{Topic: "large", Payload: large})
		a.add("small")
	}
	limited := b.as(admin.Rights{Publish: []string{"m", "small"}, Subscribe: []string{"m"}})
	b.wantError(limited.copyFrom(a, mirror.Options{}), client.ErrDenied, `publish to "large"`)
	b.want("")
	b.check(b.copyFrom(a, mirror.Options{}))
	b.want("large large small large large small")

	// Each atomic batch came in two responses. The messages of one commit have the same time.
	if all := b.read(); !all[0].Time.Equal(all[1].Time) || !all[3].Time.Equal(all[4].Time) {
		t.Error("an atomic batch was divided")
	}
}

func TestMirrorStopsAtThePayloadLimit(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	a.publish(client.Message{Topic: "large", Payload: make([]byte, 64<<10+1)})
	a.add("small")

	_, err := admin.New(b.Client).ChangeSettings(t.Context(), admin.Settings{PayloadLimit: 64 << 10})
	b.check(err)
	b.wantError(b.copyFrom(a, mirror.Options{}), client.ErrInvalid, "payload of")
	b.want("")

	_, err = admin.New(b.Client).ChangeSettings(t.Context(), admin.Settings{PayloadLimit: 1 << 20})
	b.check(err)
	b.check(b.copyFrom(a, mirror.Options{}))
	b.want("large small")
}

func TestMirrorReportsInvalidCopies(t *testing.T) {
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{Prefix: "p"})
	full := client.Header{Key: "k", Value: make([]byte, 65531)}
	forged := client.Header{Key: client.HeaderOrigin, Value: make([]byte, 490)}
	a.publish(client.Message{Topic: "full", Headers: []client.Header{full}})
	a.publish(client.Message{Topic: "forged", Headers: []client.Header{full, forged}})
	a.add(strings.Repeat("x/", 31)+"x", strings.Repeat("x", 1024), "small")

	b.wantError(b.copyFrom(a, mirror.Options{AllowSplit: true}), mirror.ErrInvalidCopy, "seq 2")
	var w warnings
	b.check(b.copyFrom(a, mirror.Options{AllowOmit: true, OnWarning: w.add}))
	b.want("p/full p/small")
	w.want(t, "omitted omitted omitted")
}

func TestMirrorOfAHugeGroup(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	a.add("first")
	a.publish(slices.Repeat([]client.Message{{Topic: "x"}}, 65_536)...)
	b.wantError(b.copyFrom(a, mirror.Options{}), mirror.ErrTooLarge, "seq 65537")
	b.want("first")
	var w warnings
	b.check(b.copyFrom(a, mirror.Options{AllowSplit: true, OnWarning: w.add}))
	w.want(t, "split")
	if got := len(b.read()); got != 65_537 {
		t.Errorf("the target has %d messages", got)
	}
}

// TestMirrorToATargetThatRecordsPublishers copies messages that fit into a commit only without their new publisher.
func TestMirrorToATargetThatRecordsPublishers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newMirroredSites(t, mirror.Config{})
	_, err := admin.New(b.Client).ChangeSettings(t.Context(), admin.Settings{RecordPublisher: admin.On})
	b.check(err)
	a.publish(slices.Repeat([]client.Message{{Topic: "x", Payload: make([]byte, 4000)}}, 4090)...)
	b.wantError(b.copyFrom(a, mirror.Options{AllowOmit: true}), mirror.ErrTooLarge, "one atomic batch")
	var w warnings
	b.check(b.copyFrom(a, mirror.Options{AllowSplit: true, OnWarning: w.add}))
	w.want(t, "split")
	if got := len(b.read()); got != 4090 {
		t.Errorf("the target has %d messages", got)
	}
}

func TestMirrorComposesNames(t *testing.T) {
	t.Parallel()
	const composed, decomposed = "Zo\u00eb", "Zoe\u0308"
	a, b := newMirroredSites(t, mirror.Config{Prefix: decomposed})
	// Only the topics of dead letters can be new in any spelling. This one stands for a topic that is older than the rule.
	old := decomposed + "/z/_dead/" + decomposed
	b.add(old)
	a.add("x", "x", "y", "z/_dead/"+decomposed)

	var warnings []mirror.Warning
	warn := func(w mirror.Warning) { warnings = append(warnings, w) }
	onlyPublishing := b.as(admin.Rights{Publish: []string{"**"}, Subscribe: []string{"m"}})
	b.check(onlyPublishing.copyFrom(a, mirror.Options{OnWarning: warn}))

	b.want(fmt.Sprintf("%[1]s %[2]s/x %[2]s/x %[2]s/y %[1]s", old, composed))
	if len(warnings) != 2 || warnings[0].Kind != mirror.Respelled || warnings[1].Seq != a.read()[2].Seq {
		t.Errorf("got the warnings %v", warnings)
	}
	if _, isCopy := b.read()[1].Origin(); !isCopy {
		t.Error("a respelled copy has no origin, so a mirror would bring it back")
	}
}
