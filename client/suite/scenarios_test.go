package suite

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/must"
)

var scenarios = []struct {
	name      string
	run       func(*scene)
	alone     bool // each client gets a cluster of one node
	calm      bool // the clients share a cluster of one node, which has no elections
	slow      bool // the next scenario doesn't wait for this one
	libraries bool // only for the clients that are libraries
}{
	{name: "throttling", run: throttling, calm: true, slow: true},
	{name: "certificates", run: certificates, slow: true},
	{name: "restore", run: restore, alone: true, slow: true},
	{name: "outage", run: outage, libraries: true, calm: true, slow: true},
	{name: "gaps", run: gaps, slow: true},
	{name: "replacements", run: replacements, slow: true},
	{name: "policies", run: manyPolicies, libraries: true, calm: true, slow: true},
	{name: "frames", run: frames, libraries: true, calm: true, slow: true},
	{name: "stalls", run: stalls, libraries: true, slow: true},
	{name: "proxies", run: proxies, libraries: true, slow: true},
	{name: "deletions", run: deletions, calm: true},
	{name: "retries", run: retries},
	{name: "fencing", run: fencing},
	{name: "numbers", run: numbers},
	{name: "endings", run: endings, libraries: true, calm: true, slow: true},
	{name: "conditions", run: conditions},
	{name: "positions", run: positions},
	{name: "handled", run: handledPositions, libraries: true, calm: true},
	{name: "catch-up", run: catchUps, libraries: true, calm: true},
	{name: "filters", run: manyFilters},
	{name: "search", run: search},
	{name: "groups", run: groups},
	{name: "closing", run: closing, libraries: true, calm: true, slow: true},
	{name: "logging", run: logging, libraries: true, calm: true, slow: true},
	{name: "delays", run: shortDelays, libraries: true, alone: true, slow: true},
	{name: "lag", run: lag, libraries: true, calm: true, slow: true},
	{name: "commits", run: rareCommits, libraries: true, calm: true, slow: true},
	{name: "deadlines", run: deadlines, libraries: true, slow: true},
	{name: "silence", run: silence, libraries: true, slow: true},
	{name: "appends", run: appends, libraries: true, calm: true},
	{name: "warnings", run: warnings, libraries: true},
	{name: "handlers", run: failingHandlers, libraries: true, calm: true},
	{name: "letters", run: retriedLetters, libraries: true, calm: true},
	{name: "outputs", run: refusedOutputs, libraries: true, calm: true},
	{name: "marks", run: marks, libraries: true, calm: true},
	{name: "poison", run: poison, libraries: true, calm: true},
	{name: "own-errors", run: ownErrors, libraries: true, calm: true, slow: true},
	{name: "hung", run: hungHandler, libraries: true, calm: true, slow: true},
	{name: "secrets", run: secrets, libraries: true, calm: true, slow: true},
	{name: "pauses", run: pauses, libraries: true, calm: true},
	{name: "revocation", run: revocation},
	{name: "users", run: users},
	{name: "names", run: names, alone: true},
}

// retries loses the answer to a publish, and the delivery of its message. It's stored once and delivered once.
func retries(s *scene) {
	d := s.dial()
	p := d.publisher(publishing{Producer: "p"})
	a := s.publish(p, s.message("t", "a"))
	events := follow(s.dial(), reading{Filter: s.all()}) // it must not take the publisher's connection
	s.receive(events, a)

	s.relay.mute()
	b := event{Kind: delivered, message: s.message("u", "b")}
	outcome := start(p, b.message)
	s.admin(func(c *client.Client) error {
		m, err := c.Get(s.ctx, b.Topic, client.GetOptions{})
		b.Seq = m.Seq
		return err
	})
	s.relay.cut()
	s.receive(outcome, event{Kind: duplicate, Seq: b.Seq})

	again := s.publish(p, b.message) // an equal message is no retry
	s.receive(events, b, again)
	s.holds(a, b, again)
}

// fencing starts a second instance of a producer. Its messages count as new, and the first instance stores no more.
func fencing(s *scene) {
	d := s.dial()
	old := d.publisher(publishing{Producer: "p"})
	a := s.publish(old, s.message("t", "a"))
	standby := d.publisher(publishing{Producer: "p"})
	b := s.publish(standby, a.message)
	s.expect(old(s.message("t", "late")), event{Kind: fenced})
	s.expect(old(s.message("t", "later")), event{Kind: fenced})
	s.holds(a, b, s.publish(standby, s.message("t", "c")))
}

// numbers repeats a producer's numbers. Only the same message counts as a retry.
func numbers(s *scene) {
	d := s.dial()
	from := func(n uint64) func(message) event { return d.publisher(publishing{Producer: "p", FirstNumber: n}) }
	a := s.publish(from(1), s.message("t", "a"))
	p := from(1)
	s.expect(p(a.message), event{Kind: duplicate, Seq: a.Seq})
	b := s.publish(p, s.message("t", "b"))
	s.expect(from(2)(s.message("t", "other payload")), event{Kind: numberReused})
	s.expect(from(2)(s.message("other topic", "b")), event{Kind: numberReused})
	s.expect(from(4)(s.message("t", "d")), event{Kind: numberGap})
	s.holds(a, b)
}

// conditions publishes on the condition that nothing has changed. The publisher continues after a refusal, and
// subscribers get the messages without their conditions.
func conditions(s *scene) {
	p := s.dial().publisher(publishing{})
	guarded := func(filter string, since uint64) message {
		m := s.message("out", "x")
		m.Unchanged, m.Since = filter, since
		return m
	}
	inputs := s.root + "/in/*"
	a := s.publish(p, guarded(inputs, 0))
	b := s.put(s.message("in/1", "b"))
	s.expect(p(guarded(inputs, a.Seq)), event{Kind: changed})
	s.expect(p(guarded("secret/**", b.Seq)), event{Kind: denied})
	s.expect(p(guarded(inputs+"x", b.Seq)), event{Kind: invalid})
	s.holds(a, b, s.publish(p, guarded(inputs, b.Seq)))
}

// positions resumes at the positions of other clients, and lets them resume at this client's.
func positions(s *scene) {
	d, position := s.dial(), ""
	for _, reader := range []driver{d, dialGo(s.settings), d, dialHTTP(s.settings), d} {
		position = s.read(reader, position, s.put(s.message("t", "a")), event{Kind: end})
	}
	s.read(d, strings.Replace(position, "seq=", "seq=1", 1), event{Kind: invalid})
}

func (s *scene) setPolicy(p admin.RetentionPolicy) {
	s.admin(func(c *client.Client) error {
		_, err := admin.New(c).SetRetention(s.ctx, p)
		return err
	})
}

// expire deletes the messages of a topic with a policy for only that topic.
func (s *scene) expire(topic string) {
	s.setPolicy(admin.RetentionPolicy{Filter: topic, MaxAge: 1})
	s.admin(func(c *client.Client) error {
		if _, err := c.Get(s.ctx, topic, client.GetOptions{}); !errors.Is(err, client.ErrNoMessage) {
			return errors.Join(errors.New("the message hasn't expired"), err)
		}
		return nil
	})
	s.setPolicy(admin.RetentionPolicy{Filter: topic})
	s.awaitAllNodes()
}

// awaitAllNodes waits until each node has applied what any node has. A lagging one still serves deleted messages.
func (s *scene) awaitAllNodes() {
	marker := s.put(message{Topic: s.root + "-marker"})
	for _, n := range s.cluster.Nodes {
		must.OK(s.t, n.AwaitReady(s.ctx, marker.Seq))
	}
}

// gaps deletes a message that a subscriber hasn't read.
func gaps(s *scene) {
	d := s.dial()
	seen := s.put(s.message("brief", "seen"))
	position := s.read(d, "", seen, event{Kind: end})
	before := s.put(s.message("kept", "before"))
	lost := s.put(s.message("brief", "lost"))
	s.expire(lost.Topic)
	missed := event{Kind: gap, message: message{Topic: lost.Topic}, Seq: lost.Seq}
	allow := func(position string, want ...event) string {
		s.t.Helper()
		o := reading{Filter: s.all(), Position: position, UntilTip: true, AllowGaps: true}
		return s.receive(follow(d, o), want...)
	}

	// No later message of the topic reveals the gap.
	position = s.read(d, position, before, event{Kind: expired})
	position = s.read(d, position, event{Kind: expired})
	s.read(d, allow(position, missed, event{Kind: end}), event{Kind: end})

	after := s.put(s.message("brief", "after"))
	position = s.receive(follow(d, reading{Filter: s.all(), Position: position}), event{Kind: expired})
	s.read(d, allow(position, missed, after, event{Kind: end}), event{Kind: end})
	s.read(d, "", before, after, event{Kind: end}) // a new reader has missed nothing
}

// replacements lets a newer message replace an unread one. That is reported, but ends nothing.
func replacements(s *scene) {
	d := s.dial()
	seen := s.put(s.message("t", "seen"))
	position := s.read(d, "", seen, event{Kind: end})
	old, newest := s.put(s.message("t", "old")), s.put(s.message("t", "newest"))
	s.setPolicy(admin.RetentionPolicy{Filter: s.all(), KeepLast: 1})
	s.admin(func(c *client.Client) error {
		first := <-follow(goDriver{&settings{ctx: s.ctx}, c}, reading{Filter: s.all(), UntilTip: true})
		if first.Seq != newest.Seq {
			return errors.New("the old message is still there")
		}
		return nil
	})
	s.awaitAllNodes()
	missed := event{Kind: replaced, message: message{Topic: old.Topic}, Seq: old.Seq}
	o := reading{Filter: s.all(), Position: position, UntilTip: true, AllowGaps: true}
	s.receive(follow(d, o), missed, newest, event{Kind: end})
	s.read(d, position, missed, newest, event{Kind: end})
}

// deletions deletes an unread message. That is an event, and ends only a read that asks for it.
func deletions(s *scene) {
	d := s.dial()
	position := s.read(d, "", s.put(s.message("gone", "seen")), event{Kind: end})
	unread, before := s.put(s.message("gone", "unread")), s.put(s.message("kept", "before"))
	deletion := event{Kind: deleted, message: message{Topic: unread.Topic}}
	s.admin(func(c *client.Client) error {
		done, err := admin.New(c).Delete(s.ctx, unread.Topic)
		deletion.Seq = done.GetSeq()
		return err
	})
	after := s.put(s.message("gone", "after"))
	strict := reading{Filter: s.all(), Position: position, UntilTip: true, AllowGaps: true, StopAtDeleted: true}
	position = s.receive(follow(d, strict), event{Kind: expired})
	s.read(d, s.read(d, position, before, deletion, after, event{Kind: end}), event{Kind: end})
}

// restore takes the cluster back twice: with a snapshot of its disk, and with a backup. The lost seqs are used again.
func restore(s *scene) {
	node, dir := s.cluster.Nodes[0], s.t.TempDir()
	snapshot := filepath.Join(dir, "snapshot")
	backup := filepath.Join(dir, "backup")
	restart := func(change func() error) {
		must.OK(s.t, errors.Join(node.Kill(), change(), node.Start()))
		must.OK(s.t, node.AwaitReady(s.ctx, 0))
	}
	run := func(args ...string) error {
		if out, err := s.command(s.binary, args...).CombinedOutput(); err != nil {
			return errors.New(string(out))
		}
		return nil
	}
	d := s.dial()
	p := d.publisher(publishing{Producer: "p"})
	kept := s.publish(p, s.message("t", "kept"))
	early := s.read(d, "", kept, event{Kind: end})
	files := s.cluster.Certs.Files(node.Name)
	must.OK(s.t, run("backup", backup, "--addr", node.API,
		"--tls-ca", files.CA, "--tls-cert", files.Cert, "--tls-key", files.Key))
	restart(func() error { return os.CopyFS(snapshot, os.DirFS(node.Dir)) })

	s.put(s.message("t", "lost"))
	events := follow(d, reading{Filter: s.all(), Position: early})
	s.expect(event{Kind: (<-events).Kind}, event{Kind: delivered})
	s.receive(events, s.publish(p, s.message("t", "lost")))
	restart(func() error { return errors.Join(os.RemoveAll(node.Dir), os.Rename(snapshot, node.Dir)) })
	fresh := []event{s.put(s.message("t", "1")), s.put(s.message("t", "2")), s.put(s.message("t", "3"))}
	late := s.receive(events, event{Kind: outOfRange})
	s.read(d, late, event{Kind: outOfRange})
	s.expect(p(s.message("t", "after a hole")), event{Kind: numberGap})
	events = follow(d, reading{Filter: s.all(), Position: early})
	s.receive(events, fresh...)

	node.Rejoin()
	restart(func() error {
		return errors.Join(os.RemoveAll(node.Dir), run("restore", backup, "--id", node.Name, "--data", node.Dir))
	})
	next := s.put(s.message("t", "next"))
	s.receive(events, event{Kind: otherCluster})
	d = s.dial()
	s.read(d, early, event{Kind: otherCluster})
	s.read(d, "", kept, next, event{Kind: end})
}

// revocation ends what is open, and refuses what is new.
func revocation(s *scene) {
	d := s.dial()
	p := d.publisher(publishing{Producer: "p"})
	a := s.publish(p, s.message("t", "a"))
	events := follow(d, reading{Filter: s.all()})
	s.receive(events, a)
	s.expect(d.publisher(publishing{})(message{Topic: "foreign"}), event{Kind: denied})
	s.receive(follow(d, reading{Filter: "foreign"}), event{Kind: denied})

	s.admin(func(c *client.Client) error {
		_, err := admin.New(c).RevokeToken(s.ctx, s.tokenName)
		return err
	})
	secret := s.put(s.message("t", "secret"))
	s.receive(events, event{Kind: denied})
	for _, n := range s.cluster.Nodes { // a node that lags behind may still serve older messages
		must.OK(s.t, n.AwaitReady(s.ctx, secret.Seq))
	}
	s.expect(p(s.message("t", "late")), event{Kind: denied})
	s.expect(d.publisher(publishing{})(s.message("t", "late")), event{Kind: denied})
	s.expect(d.latest(a.Topic), event{Kind: denied})
	s.read(d, "", event{Kind: denied})
	s.holds(a, secret)
}

// users gives the client a user token, with which it can't ask for the status or the members. It resumes as usual, but
// can neither publish, nor read the other topics of its issuer.
func users(s *scene) {
	if strings.HasSuffix(s.t.Name(), "/sse") {
		s.t.Skip("EventSource needs a session, which a user token can't begin")
	}

	issuer := dialGo(s.settings).(goDriver).client
	foreign := s.message("foreign", "")
	s.root += "/alice"
	own := []string{s.all()}
	issued, err := issuer.IssueUserToken(s.ctx, "alice", client.UserTokenOptions{Subscribe: own})
	must.OK(s.t, err)
	s.token = issued.Token

	events := follow(s.dial(), reading{Filter: s.all()})
	s.receive(events, s.put(s.message("t", "first")))
	s.relay.cut()
	last := s.put(s.message("t", "last"))
	s.receive(events, last)

	d := s.dial()
	s.expect(d.publisher(publishing{})(last.message), event{Kind: denied})
	s.receive(follow(d, reading{Filter: foreign.Topic}), event{Kind: denied})
	s.expect(d.latest(last.Topic), last)
}

// certificates renews the files of a client certificate. The client continues after the old one has expired.
func certificates(s *scene) {
	const lifetime = 15 * time.Second
	s.admin(func(c *client.Client) error {
		rights := admin.Rights{Admin: []string{s.all()}}
		_, err := admin.New(c).CreateToken(s.ctx, s.root, admin.TokenOptions{Rights: rights, Certificate: true})
		return err
	})
	ca, err := s.cluster.Certs.ClientCA()
	must.OK(s.t, err)
	// A link replaces both files at once. A client that starts between two replacements would have no valid pair.
	parent := s.t.TempDir()
	dir := certs.Dir(filepath.Join(parent, "current"))
	issue := func(validFor time.Duration) error {
		pair, err := ca.Client(s.root, validFor)
		files, link := filepath.Join(parent, validFor.String()), filepath.Join(parent, "next")
		return errors.Join(err, os.Mkdir(files, 0o700), certs.Dir(files).Save("client", pair, false),
			os.Symlink(files, link), os.Rename(link, string(dir)))
	}
	must.OK(s.t, issue(lifetime))
	expiry := time.Now().Add(lifetime)
	renew := sync.OnceValue(func() error { return issue(time.Hour) })
	// A slow machine may not get to the renewal below in time.
	defer time.AfterFunc(lifetime-10*time.Second, func() { renew() }).Stop()
	s.token = ""
	s.tls.Cert = dir.Files("client").Cert
	s.tls.Key = dir.Files("client").Key

	d := s.dial()
	p := d.publisher(publishing{Producer: "p"})
	a := s.publish(p, s.message("t", "a"))
	events := follow(d, reading{Filter: s.all()})
	s.receive(events, a)
	must.OK(s.t, renew())
	s.quiet(events, time.Until(expiry)+2*time.Second) // the nodes close the connections
	s.relay.cut()
	b := s.publish(p, s.message("t", "b"))
	s.receive(events, b)
	s.expect(d.latest(b.Topic), b)
}

// throttling runs up a debt of many minutes with two quotas. The client says so and waits until they are lifted.
func throttling(s *scene) {
	const delay = 11 * time.Second // clients give up on a stream that is silent for 10 s
	limit := func(bytes uint64) {
		quota := admin.Quota{Token: s.tokenName, BytesPerSecond: bytes, ReadBytesPerSecond: bytes}
		s.admin(func(c *client.Client) error {
			_, err := admin.New(c).SetQuota(s.ctx, quota)
			return err
		})
	}
	limit(100)
	reader := &settings{t: s.t, ctx: s.ctx, binary: s.binary, api: s.api, http: s.http, token: s.token, tls: s.tls}
	d := s.dial()
	p := d.publisher(publishing{Producer: "p"})
	large := s.publish(p, s.message("t", strings.Repeat("x", 50_000)))
	events := follow(s.newDriver(reader), reading{Filter: s.all()})
	s.receive(events, large)
	s.outage.Store(false) // on a slow machine, the first connection can take long enough to be reported
	reader.outage.Store(false)
	unread, delayed := s.put(s.message("t", "unread")), s.message("t", "held")
	outcome, since := start(p, delayed), time.Now()

	// Only a limit that the program sets ends the wait. On a slow machine, it can end before the node has answered.
	var got event
	impatient := &settings{t: s.t, ctx: s.ctx, binary: s.binary, api: s.api, http: s.http, token: s.token, tls: s.tls}
	for after := time.Second; got.Kind != overQuota && after < 20*time.Second; after *= 2 {
		got = s.newDriver(impatient).publisher(publishing{GiveUpAfter: after})(s.message("t", "given up"))
	}
	s.expect(got, event{Kind: overQuota})

	s.quiet(outcome, delay-time.Since(since))
	s.quiet(events, pollEvery)
	limit(0)
	last := s.acked(<-outcome, delayed)
	s.receive(events, unread, last)
	s.holds(large, unread, last)
	for who, c := range map[string]*settings{"publisher": s.settings, "subscriber": reader} {
		if !c.throttled.Load() || c.outage.Load() {
			s.t.Errorf("the %s reported a quota: %t, and an outage: %t", who, c.throttled.Load(), c.outage.Load())
		}
	}
}

// names uses names and contents that URLs, JSON, event streams or command lines could change.
func names(s *scene) {
	s.grant("**")
	d := s.dial()
	contents := []string{"", "two\nlines\r\n\ndata: x", "\xff\xfe", "\ufeff\u2028\u0085 ", `"a,b"=\`, "--help"}
	var all []event
	for i, topic := range []string{
		".", "..", "a/../b/./c", "%2F/%zz/100%", "q?x=1&y#z;+", " a b ", "-x", `"a,b"\'<{{Count}}>`,
		"é/q\u0301/日本/🎵\u2028", strings.Repeat("é", 512), strings.Repeat("a/", 31) + "a",
	} {
		content := []byte(contents[i%len(contents)])
		m := s.publish(d.publisher(publishing{}), message{Topic: topic, Payload: content, Header: content})
		s.expect(d.latest(topic), m)
		position := s.receive(follow(d, reading{Filter: topic, UntilTip: true}), m, event{Kind: end})
		s.receive(follow(d, reading{Filter: topic, Position: position, UntilTip: true}), event{Kind: end})
		all = append(all, m)
	}
	for _, topic := range []string{
		"", "/a", "a/", "a//b", "a/*b", "a\nb", "\ufeffa", "a\xff",
		strings.Repeat("é", 513), strings.Repeat("a/", 32) + "a",
	} {
		s.t.Logf("invalid topic %.20q", topic)
		s.expect(d.publisher(publishing{})(message{Topic: topic}), event{Kind: invalid})
		s.expect(d.latest(topic), event{Kind: invalid})
		s.receive(follow(d, reading{Filter: topic, UntilTip: true}), event{Kind: invalid})
	}
	s.expect(d.latest("b/c"), event{Kind: noMessage})

	// All clients mean the same producer by a name.
	other := dialGo(s.settings)
	for _, name := range []string{"..", "/a//b/", `%41?#+"\,`, "-x", strings.Repeat("p", 255)} {
		m := s.publish(d.publisher(publishing{Producer: name}), s.message("t", name))
		repeat := other.publisher(publishing{Producer: name, FirstNumber: 1})
		s.expect(repeat(m.message), event{Kind: duplicate, Seq: m.Seq})
		all = append(all, m)
	}
	for _, name := range []string{"a b", " a", "é", strings.Repeat("p", 256)} {
		s.expect(d.publisher(publishing{Producer: name})(s.message("t", name)), event{Kind: invalid})
	}
	events := follow(d, reading{Filter: "**", UntilTip: true})
	s.receive(events, append(all, event{Kind: end})...)
}
