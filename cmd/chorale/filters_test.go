package main

import (
	"errors"
	"slices"
	"testing"

	"chorale/client"
	"chorale/client/admin"
	"chorale/client/mirror"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/choraletest"
)

// TestFilterHasOneMeaning gives the same filters to all features that take one.
func TestFilterHasOneMeaning(t *testing.T) {
	t.Parallel()
	all := []string{"%m/a", "A", "a", "a/_b", "b/a", "b/a/c"}
	for filter, matches := range map[string][]string{
		"**":     all,
		"*":      {"A", "a"},
		"*/a/**": {"%m/a", "b/a", "b/a/c"},
		"a/**":   {"a", "a/_b"},
		"%m/**":  {"%m/a"},
	} {
		t.Run(filter, func(t *testing.T) {
			if testing.Short() && filter != "*/a/**" {
				t.Skip("slow: use make test-all")
			}
			t.Parallel()
			source, target := filterSite{choraletest.Start(t), t}, filterSite{choraletest.Start(t), t}
			for _, name := range all {
				source.run("publish", name, "x")
			}
			secret, err := admin.New(source.Client()).CreateToken(t.Context(), "reader",
				admin.TokenOptions{Rights: admin.Rights{Subscribe: []string{filter}}})
			source.check(err)
			existing := source.topics(topic.Everything()...)

			source.want("a subscription", source.topics(filter), matches)
			source.want("the right", source.allowed(secret, existing), matches)

			runAt(t, target.Cluster, runAt(t, source.Cluster, nil, "export", filter), "import", "-")
			source.want("an export", target.topics(topic.Everything()...), matches)

			config := mirror.Config{Filters: []string{filter}, Prefix: "to"}
			source.check(mirror.Create(t.Context(), source.Client(), target.Client(), "m", config))
			instance, err := mirror.Open(t.Context(), source.Client(), target.Client(), "m", mirror.Options{UntilTip: true})
			source.check(err)
			source.check(instance.Run(t.Context()))
			source.want("a mirror", target.topics("to/**"), below("to", matches))

			source.run("delete", filter, "--yes")
			left := source.topics(topic.Everything()...)
			deleted := slices.DeleteFunc(slices.Clone(existing), func(name string) bool { return slices.Contains(left, name) })
			source.want("a deletion", deleted, matches)
			source.want("gaps", source.missed(filter, existing), matches)
		})
	}
}

func below(prefix string, names []string) (out []string) {
	for _, name := range names {
		out = append(out, prefix+"/"+name)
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

func (s filterSite) want(what string, got, want []string) {
	s.t.Helper()
	want = slices.Clone(want)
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
