package node_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/must"
	. "chorale/node"

	"google.golang.org/grpc/codes"
)

const forged = "token:1:boss"

var forgedHeaders = []client.Header{{Key: client.HeaderPublisher, Value: []byte(forged)}}

// publisherRig is a cluster with TLS, in which callers try to forge the publisher.
type publisherRig struct {
	*testing.T
	tlsNode
	follower Addresses
	root     *client.Client
	admin    api.AdminClient
}

func newPublisherRig(t *testing.T) *publisherRig {
	d := certs.Dir(t.TempDir())
	r := &publisherRig{T: t, tlsNode: tlsNode{ca: must.Get(d.CreateCA(testValidity)), files: d.Files("node")}}
	must.Get(0, d.Save("node", must.Get(r.ca.Node("node", testValidity)), false))
	w := threeNodes(t, func(c *Config) { c.TLS = r.files })
	within(t, "a follower is ready", func() bool {
		for _, id := range firstNodes {
			v := newVisitor(t, w[id].At, must.Get(r.files.ClientConfig()))
			s, err := api.NewStreamClient(v.conn).GetStatus(t.Context(), &api.GetStatusRequest{})
			if err == nil && s.NotReady == "" && s.LeaderId != "" && s.LeaderId != id {
				r.follower, r.admin = w[id].At, api.NewAdminClient(v.conn)
				return true
			}
		}
		return false
	})
	r.root = r.dial(must.Get(r.files.ClientConfig()))
	return r
}

func (r *publisherRig) dial(config *tls.Config) *client.Client {
	c := must.Get(client.Dial([]string{r.follower.API}, client.Options{TLS: config, Nodes: client.GivenOnly}))
	r.Cleanup(func() { c.Close() })
	return c
}

// grant gives all topics to the certificates with a name, and returns the ID of the token.
func (r *publisherRig) grant(name string) uint64 {
	all := &api.Rights{Publish: []string{"**"}, Subscribe: []string{"**"}}
	must.Get(r.admin.CreateToken(r.Context(), &api.CreateTokenRequest{Name: name, Certificate: true, Rights: all}))
	tokens := must.Get(r.admin.ListTokens(r.Context(), &api.ListTokensRequest{})).Tokens
	return tokens[slices.IndexFunc(tokens, func(t *api.Token) bool { return t.Name == name })].Id
}

func (r *publisherRig) record(value admin.Switch) {
	got := must.Get(admin.New(r.root).ChangeSettings(r.Context(), admin.Settings{RecordPublisher: value}))
	if got.RecordPublisher != (value == admin.On) {
		r.Fatalf("the settings are %+v", got)
	}
}

// expect waits for the first message of a topic, and checks its publisher and the one that it claims.
func (r *publisherRig) expect(topic, publisher, claimed string) {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), patience)
	defer cancel()
	sub := must.Get(r.root.Subscribe(ctx, client.SubscribeOptions{Filters: []string{topic}}))
	defer sub.Close()
	d := must.Get(sub.Next(ctx))
	var got, want []string
	for _, h := range d.Headers {
		if strings.HasSuffix(strings.ToLower(h.Key), "-publisher") {
			got = append(got, h.Key+"="+string(h.Value))
		}
	}
	if want = []string{"claimed-publisher=" + claimed}; publisher != "" {
		want = append(want, "chorale-publisher="+publisher)
	}
	if !slices.Equal(got, want) || d.Publisher() != publisher {
		r.Errorf("%s: got %q and the publisher %q, want %q", topic, got, d.Publisher(), want)
	}
}

// forge publishes a forged header below a prefix on every path, and checks what is stored.
func (r *publisherRig) forge(prefix string, config *tls.Config, publisher string) {
	c, ctx := r.dial(config), r.Context()
	message := func(name string) client.Message { return client.Message{Topic: prefix + name, Headers: forgedHeaders} }
	p := must.Get(c.Publisher(client.PublisherOptions{}))
	p.Publish(ctx, message("/in"))
	p.PublishAtomic(ctx, message("/atomic1"), message("/atomic2"))
	must.Get(0, p.Close(ctx))
	body := `{"topic":"` + prefix + `/http","headers":[{"key":"Chorale-Publisher","value":"` + forged + `"}]}`
	if code, text := newVisitor(r.T, r.follower, config).callHTTP(r.T, "POST /v1/messages "+body); code != codes.OK {
		r.Fatal(text)
	}

	consuming, stop := context.WithCancel(ctx)
	stopped := make(chan error)
	go func() {
		group := client.GroupOptions{Name: prefix + "/g", Filters: []string{prefix + "/in", prefix + "/atomic1"}}
		stopped <- c.Consume(consuming, client.ConsumeOptions{Group: group, Attempts: 1, DeadLetter: prefix + "/dead"},
			func(_ context.Context, in client.Input) ([]client.Message, error) {
				if in.Topic == prefix+"/in" {
					return []client.Message{message("/out")}, nil
				}
				return nil, errors.New("no")
			})
	}()
	defer func() { stop(); <-stopped }()

	dead := "/dead/_dead/" + prefix + "/atomic1"
	for _, name := range []string{"/in", "/atomic1", "/atomic2", "/http", "/out", dead} {
		r.expect(prefix+name, publisher, forged)
	}
}

// TestPublisher sends everything to a follower, which forwards it.
func TestPublisher(t *testing.T) {
	t.Parallel()
	r := newPublisherRig(t)
	fleet, first := r.grant("s*"), r.grant("alice")
	sensor, alice := r.asClient("s1"), r.asClient("alice")
	r.forge("off", alice, "")

	// A retry is recognized although the setting has changed.
	retry := func(number uint64, want api.Outcome_Kind) {
		t.Helper()
		q := &api.SendRequest{Producer: "p", Number: number, Messages: []*api.Message{
			{Topic: "retry", Text: "x", Headers: []*api.Header{{Key: client.HeaderPublisher, Text: strings.Repeat("x", 100)}}},
		}}
		answer := must.Get(api.NewMessagesClient(newVisitor(t, r.follower, alice).conn).Send(t.Context(), q))
		if got := answer.Acks[0].Outcome; got != want {
			t.Errorf("number %d: got %v, want %v", number, got, want)
		}
	}
	retry(1, api.Outcome_STORED)
	r.record(admin.On)
	retry(1, api.Outcome_DUPLICATE)
	retry(2, api.Outcome_STORED)
	r.record(admin.Off)
	retry(2, api.Outcome_DUPLICATE)

	r.record(admin.On)
	r.forge("token", alice, fmt.Sprintf("token:%d:alice", first))
	r.forge("fleet", sensor, fmt.Sprintf("fleet:%d:s1", fleet))
	r.forge("node", must.Get(r.files.ClientConfig()), "root")
	must.Get(r.admin.RevokeToken(t.Context(), &api.TokenName{Name: "alice"}))
	r.forge("again", alice, fmt.Sprintf("token:%d:alice", r.grant("alice")))
	_, text := newVisitor(t, r.follower, sensor).callHTTP(t, "GET /v1/messages/fleet/in")
	wants(t, text, fmt.Sprintf(`"publisher":"fleet:%d:s1"`, fleet))
}
