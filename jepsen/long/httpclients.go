package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"chorale/internal/wait"
)

// stallAfter is how long the HTTP and MQTT clients wait for a node, before they try the next one.
const stallAfter = 15 * time.Second

// url returns a URL on node i, modulo the number of nodes.
func (r *rig) url(i int, path string) string {
	return "https://" + r.cluster.Nodes[i%len(r.cluster.Nodes)].HTTP + path
}

// publishHTTP publishes batches as a named producer, and repeats a failed request on the next node.
func (r *rig) publishHTTP(ctx context.Context) error {
	var last uint64
	node := 0
	for tick := time.Tick(tickEvery); wait.For(ctx, tick); {
		var body []byte
		for n := last + 1; n <= last+livePerTick; n++ {
			body = fmt.Appendf(body, `{"topic":%q,"payload":%q,"headers":[{"key":%q,"value":"2"}]}`+"\n",
				topicOf(liveTopics, "http", n), payloadOf("http", n, liveBytes), qosHeader)
		}
		limited, cancel := context.WithTimeout(r.alive, patience)
		err := wait.Retry(limited, retryEvery, func() error {
			began := r.now()
			err := r.post(limited, node, last+1, body)
			if err != nil {
				node++
				r.note(kindClient, "the HTTP publisher", err.Error(), began)
			}
			return err
		})
		cancel()
		if err != nil {
			return err
		}
		last += livePerTick
		r.ledger.acknowledge("http", last)
	}
	return nil
}

func (r *rig) post(ctx context.Context, node int, number uint64, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, stallAfter)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, http.MethodPost, r.url(node, "/v1/messages"), bytes.NewReader(body))
	if err != nil {
		return err
	}
	q.Header.Set("Chorale-Producer", "long")
	q.Header.Set("Chorale-Number", fmt.Sprint(number))
	response, err := send(r.web, q, r.tokens["http"])
	if err != nil {
		return err
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return err
}

// readHTTP follows the live messages. After a failure, it resumes at its position on the next node.
func (r *rig) readHTTP(ctx context.Context, t *tally) error {
	query := url.Values{"filter": {liveTopics + "**"}}
	for node := 1; wait.Sleep(ctx, retryEvery); node++ {
		if err := r.stream(ctx, node, query, t); ctx.Err() == nil {
			r.note(kindClient, "the HTTP reader", err.Error(), r.now())
		}
	}
	return nil
}

// stream reads one response until it fails, and keeps the position in query.
func (r *rig) stream(ctx context.Context, node int, query url.Values, t *tally) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(stallAfter, func() { cancel(errors.New("the node is silent")) })
	defer stall.Stop()
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, r.url(node, "/v1/messages?"+query.Encode()), nil)
	if err != nil {
		return err
	}
	response, err := send(r.web, q, r.tokens["http"])
	if err != nil {
		return err
	}
	defer response.Body.Close()
	for lines := json.NewDecoder(response.Body); ; stall.Reset(stallAfter) {
		var e struct{ Event, Payload, Position, Code, Message string }
		if err := lines.Decode(&e); err != nil {
			return err
		}
		switch e.Event {
		case "message":
			t.add([]byte(e.Payload))
		case "error":
			return fmt.Errorf("%s: %s", e.Code, e.Message)
		}
		if e.Position != "" {
			query.Set("position", e.Position)
		}
	}
}

// intrude makes a call that the cluster must refuse, and records in its audit log.
func (r *rig) intrude(ctx context.Context, i int) error {
	_, err := r.get(ctx, r.url(i, "/v1/messages/secret"), r.tokens["visitor"])
	if err == nil {
		r.note(kindWrong, "refusal", "a token has read a topic without the right", r.now())
	} else if strings.Contains(err.Error(), "DENIED") {
		return nil
	}
	return err
}

// visitHTTP makes a request on a new connection, as a person with curl or the console would.
func (r *rig) visitHTTP(ctx context.Context, i int) error {
	paths := []string{
		"/v1/topics?filter=long/**&depth=2",
		"/v1/groups/" + goGroup + "?lag=true",
		"/v1/messages?filter=" + priceTopics + "**&from=latest&until=tip",
		"/v1/messages?filter=" + liveTopics + "**&last=10&until=tip",
		"/v1/messages?filter=" + liveTopics + "**&from=-20s&until=tip&where=" + url.QueryEscape("seq < 0"),
		"/v1/explain?filter=" + bulkTopics + "**",
		"/v1/subscriptions",
	}
	c := &http.Client{Transport: &http.Transport{TLSClientConfig: r.tls.Clone(), ForceAttemptHTTP2: i%2 == 0}}
	defer c.CloseIdleConnections()
	path := paths[i%len(paths)]
	body, err := fetch(ctx, c, r.url(i, path), r.tokens["visitor"])
	if _, rest, failed := bytes.Cut(body, []byte(`"event":"error"`)); failed {
		err = errors.New(string(rest))
	}
	if err != nil {
		return fmt.Errorf("GET %s: %w", path, err)
	}
	return nil
}
