package main

import (
	"bufio"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/client/mirror"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/choraletest"
	"chorale/node/mqtt/names"
	"chorale/node/mqtt/packet"
)

// TestFilterHasOneMeaning gives the same filters to all features that take one. Each topic has a retained message.
func TestFilterHasOneMeaning(t *testing.T) {
	t.Parallel()
	all := []string{"%5Fm/a", "A", "a", "a/_b", "b/a", "b/a/c"}
	for filter, matches := range map[string][]string{
		"**":      all,
		"*":       {"A", "a"},
		"*/a/**":  {"%5Fm/a", "b/a", "b/a/c"},
		"a/**":    {"a", "a/_b"},
		"%5Fm/**": {"%5Fm/a"},
	} {
		t.Run(filter, func(t *testing.T) {
			if testing.Short() && filter != "*/a/**" {
				t.Skip("slow: use make test-all")
			}
			t.Parallel()
			source, target := filterSite{choraletest.Start(t), t}, filterSite{choraletest.Start(t), t}
			device := source.dialMQTT()
			for _, name := range all {
				device.send(&packet.Publish{Topic: names.MQTT(name), Payload: []byte("x"), Retain: true, QoS: 1, ID: 1})
				device.read()
			}
			secret, err := admin.New(source.Client()).CreateToken(t.Context(), "reader",
				admin.TokenOptions{Rights: admin.Rights{Subscribe: []string{filter}}})
			source.check(err)
			existing := source.topics(topic.Everything()...)
			copies := around("_retained/", matches, "")

			source.want("a subscription", source.topics(filter), matches)
			source.want("MQTT", device.retained(filter), matches)
			source.want("the right", source.allowed(secret, existing), matches, copies)

			runAt(t, target.Cluster, runAt(t, source.Cluster, nil, "export", filter), "import", "-")
			source.want("an export", target.topics(topic.Everything()...), matches, copies)
			source.want("MQTT after an import", target.dialMQTT().retained("**"), matches)

			config := mirror.Config{Filters: []string{filter}, Prefix: "to"}
			source.check(mirror.Create(t.Context(), source.Client(), target.Client(), "m", config))
			instance, err := mirror.Open(t.Context(), source.Client(), target.Client(), "m", mirror.Options{UntilTip: true})
			source.check(err)
			source.check(instance.Run(t.Context()))
			source.want("a mirror", target.topics("to/**", "_retained/to/**"),
				around("to/", matches, ""), around("_retained/to/", matches, ""))

			source.run("delete", filter, "--yes")
			left := source.topics(topic.Everything()...)
			deleted := slices.DeleteFunc(slices.Clone(existing), func(name string) bool { return slices.Contains(left, name) })
			source.want("a deletion", deleted, matches, copies)
			source.want("gaps", source.missed(filter, existing), matches)
		})
	}
}

func around(prefix string, list []string, suffix string) (out []string) {
	for _, name := range list {
		out = append(out, prefix+name+suffix)
	}
	return out
}

// filterSite is a cluster of TestFilterHasOneMeaning.
type filterSite struct {
	*choraletest.Cluster
	t *testing.T
}

func (s filterSite) check(err error) {
	s.t.Helper()
	must.OK(s.t, err)
}

func (s filterSite) run(args ...string) { runAt(s.t, s.Cluster, nil, args...) }

func (s filterSite) want(what string, got []string, parts ...[]string) {
	s.t.Helper()
	want := slices.Concat(parts...)
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		s.t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

// read returns the topic of each message up to the tip, and the seq of the tip.
func (s filterSite) read(c *client.Client, o client.SubscribeOptions) (topics []string, end uint64, err error) {
	o.Until = client.AtTip()
	sub, err := c.Subscribe(s.t.Context(), o)
	if err != nil {
		return nil, 0, err
	}
	defer sub.Close()
	for d, err := range sub.Messages(s.t.Context()) {
		if err != nil {
			return nil, 0, err
		}
		topics = append(topics, d.Topic)
	}
	return topics, sub.Position().Seq(), nil
}

func (s filterSite) topics(filters ...string) []string {
	topics, _, err := s.read(s.Client(), client.SubscribeOptions{Filters: filters})
	s.check(err)
	return topics
}

// allowed returns those topics that a token may read.
func (s filterSite) allowed(secret string, topics []string) (out []string) {
	c := s.Dial(client.Options{Token: secret})
	for _, name := range topics {
		if _, _, err := s.read(c, client.SubscribeOptions{Filters: []string{name}}); !errors.Is(err, client.ErrDenied) {
			s.check(err)
			out = append(out, name)
		}
	}
	return out
}

// missed returns those topics in which a removed message is a gap for the strictest reader of a filter.
func (s filterSite) missed(filter string, topics []string) (out []string) {
	for _, name := range topics {
		if name == topic.Audit {
			continue
		}
		o := client.SubscribeOptions{Filters: []string{filter}}
		_, end, err := s.read(s.Client(), o)
		s.check(err)
		s.run("publish", name, "unread")
		s.run("delete", name, "--yes")
		o.From, o.StopAtDeleted = client.AfterSeq(end), true
		if _, _, err = s.read(s.Client(), o); errors.Is(err, client.ErrExpired) {
			out = append(out, name)
		} else {
			s.check(err)
		}
	}
	return out
}

// mqttDevice is a minimal MQTT client.
type mqttDevice struct {
	site filterSite
	conn net.Conn
	in   *bufio.Reader
}

func (s filterSite) dialMQTT() mqttDevice {
	conn, err := net.Dial("tcp", s.MQTTAddresses()[0])
	s.check(err)
	s.t.Cleanup(func() { conn.Close() })
	s.check(conn.SetDeadline(time.Now().Add(2 * time.Minute)))
	d := mqttDevice{site: s, conn: conn, in: bufio.NewReader(conn)}
	d.send(&packet.Connect{Version: packet.V5, CleanStart: true})
	d.read()
	return d
}

func (d mqttDevice) send(p packet.Packet) {
	b, err := packet.Append(nil, p, packet.V5)
	d.site.check(err)
	_, err = d.conn.Write(b)
	d.site.check(err)
}

func (d mqttDevice) read() packet.Packet {
	p, err := packet.Read(d.in, packet.V5, 1<<20)
	d.site.check(err)
	return p
}

// retained returns the topics of the retained messages that a new subscription gets. A live message marks their end,
// and is deleted again.
func (d mqttDevice) retained(filter string) (topics []string) {
	const marker = "$end"
	filter = strings.NewReplacer("**", "#", "*", "+", "%5F", "_").Replace(filter)
	d.send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: filter}, {Filter: marker}}})
	d.read()
	d.site.run("publish", marker, "x")
	for p := d.read().(*packet.Publish); p.Topic != marker; p = d.read().(*packet.Publish) {
		name, err := names.Topic(p.Topic)
		d.site.check(err)
		topics = append(topics, name)
	}
	d.site.run("delete", marker, "--yes")
	return topics
}
