// Package browsertest uses the console in headless Chromium, on a secured cluster of three processes. Run
// it with make suite NAME=console.
package browsertest

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/tsv"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

var (
	binary     = flag.String("chorale", "", "the chorale binary")
	topicCount = flag.Int("topics", 200_000, "how many topics of the sample stream to publish, at least 20,000")
	stream     = flag.String("stream", "../../../../internal/tsv/testdata/forge.tsv.zst",
		"the sample stream, or a longer one that begins with it")
	pictures    = flag.String("pictures", "", "save the pictures for the documents in this directory")
	patience    = flag.Duration("patience", 5*time.Minute, "how long to wait for a page before failing")
	screenshots = flag.String("screenshots", "", "save a picture of each page in this directory")
)

// markup tries to run a script, and to break out of an attribute, a script and an address. It is
// valid as a topic's level.
const markup = `"'><img src=x onerror=hacked=1><!--<script>hacked=1&amp;#?%zz`

// cluster is a running cluster, and a client with all rights.
type cluster struct {
	*procs.Cluster
	client    *client.Client
	publisher *client.Publisher
	npm       int // messages in npm-cli/**
}

// startCluster starts three nodes with the given flags, and publishes the sample stream.
func startCluster(t testing.TB, flags ...string) *cluster {
	c := startEmptyCluster(t, flags...)
	c.publishSample(t)
	return c
}

// startEmptyCluster starts three secured nodes with the given flags.
func startEmptyCluster(t testing.TB, flags ...string) *cluster {
	return startNodes(t, procstest.Options{Secure: true, Flags: flags})
}

// startNodes starts a cluster of the binary under test, and connects to it.
func startNodes(t testing.TB, o procstest.Options) *cluster {
	if *binary == "" {
		t.Skip("run make suite NAME=console")
	}
	o.Binary, o.Flags = *binary, append(o.Flags, "--election-timeout", "2s")
	nodes := procstest.Start(t, o)
	c := &cluster{Cluster: nodes}
	var err error
	c.client, err = procs.Dial(nodes.Nodes...)
	must.OK(t, err)
	t.Cleanup(func() { c.client.Close() })
	c.publisher, err = c.client.Publisher(client.PublisherOptions{})
	must.OK(t, err)
	return c
}

// publishSample publishes the sample stream until it has topicCount topics. If it has too few, copies
// of its topics follow.
func (c *cluster) publishSample(t testing.TB) {
	f, err := os.Open(*stream)
	must.OK(t, err)
	defer f.Close()
	var names []string
	seen := map[string]bool{}
	for line, err := range tsv.Lines(f) {
		must.OK(t, err)
		if !seen[line.Topic] {
			if len(names) == *topicCount {
				break
			}
			seen[line.Topic], names = true, append(names, line.Topic)
		}
		c.send(t, line.Topic, line.Short)
		if strings.HasPrefix(line.Topic, "npm-cli/") {
			c.npm++
		}
		if line.Number%500 == 0 { // a segment ends between batches, and a sorted run needs many segments
			must.OK(t, c.publisher.Flush(t.Context()))
		}
	}
	for i := len(names); i < *topicCount; i++ {
		c.send(t, strings.Replace(names[i%len(names)], "/", fmt.Sprintf("-%d/", 1+i/len(names)), 1), "a copy")
	}
	must.OK(t, c.publisher.Flush(t.Context()))
}

// send publishes a message without waiting for its acknowledgement.
func (c *cluster) send(t testing.TB, topic, payload string) {
	must.OK(t, c.publisher.PublishFunc(t.Context(), client.Message{Topic: topic, Payload: []byte(payload)},
		func(_ client.Ack, err error) {
			if err != nil {
				t.Error(err)
			}
		}))
}

// publish stores a message and returns its seq.
func (c *cluster) publish(t testing.TB, topic, payload string, headers ...client.Header) uint64 {
	t.Helper()
	m := client.Message{Topic: topic, Payload: []byte(payload), Headers: headers}
	ack, err := c.publisher.Publish(t.Context(), m).Wait(t.Context())
	must.OK(t, err)
	return ack.Seq
}

// token creates a token and returns its secret.
func (c *cluster) token(t testing.TB, name string, rights admin.Rights) (secret string) {
	secret, err := admin.New(c.client).CreateToken(t.Context(), name, admin.TokenOptions{Rights: rights})
	must.OK(t, err)
	return secret
}

// slowToken creates a token that may read everything, but only 1,000 bytes per second.
func (c *cluster) slowToken(t testing.TB, name string) (secret string) {
	secret = c.token(t, name, admin.Rights{Subscribe: []string{"**"}})
	_, err := admin.New(c.client).SetQuota(t.Context(), admin.Quota{Token: name, ReadBytesPerSecond: 1000})
	must.OK(t, err)

	// A follower that doesn't know the quota yet can send the whole sample at once.
	audited, err := c.client.Get(t.Context(), "_audit", client.GetOptions{})
	must.OK(t, err)
	for _, n := range c.Nodes {
		must.OK(t, n.AwaitReady(t.Context(), audited.Seq))
	}
	return secret
}

// subscribeAs opens a subscription with a token, until the test ends.
func (c *cluster) subscribeAs(t testing.TB, n *procs.Node, secret string, filters ...string) *client.Subscription {
	o, err := n.ClientOptions()
	must.OK(t, err)
	o.Token, o.Nodes = secret, client.GivenOnly
	conn, err := client.Dial([]string{n.API}, o)
	must.OK(t, err)
	t.Cleanup(func() { conn.Close() })
	s, err := conn.Subscribe(t.Context(), client.SubscribeOptions{Filters: filters})
	must.OK(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}
