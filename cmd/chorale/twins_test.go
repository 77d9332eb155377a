package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/wait"
	"chorale/node/choraletest"

	"github.com/spf13/cobra"
)

// twin is a command, and the HTTP request that has the same answer.
type twin struct {
	command, request string
	// own and other are paths of keys and indexes, if only a part of the output or of the answer is compared.
	own, other string
	// alike is for a change that can't be repeated, so each side has its own. Only the keys and types must agree.
	alike bool
}

var someKey = "key-" + strings.Repeat("ab", 32)

// twins run in this order.
var twins = []twin{
	{command: "get in/a", request: "GET messages/in/a"},
	{command: "topics in/a", request: "GET topics?filter=in/a", other: "topics 0"},
	{command: "status", request: "GET status", own: "nodes 0 status"},
	{command: "members list", request: "GET members"},
	{command: "explain in/**", request: "GET explain?filter=in/**"},
	{command: "explain --layout", request: "GET layout"},
	{command: "settings list", request: "GET settings"},
	{command: "settings set erase-wait 90s", request: "POST settings?erase_wait=90s"},

	{command: "groups create a/g in/** --slots 2", request: "GET groups/a/g"},
	{command: "groups show a/g", request: "GET groups/a/g"},
	{command: "groups list", request: "GET groups"},
	{command: "groups seek a/g --from tip --dry-run", request: "GET seek/a/g?from=tip"},
	{command: "groups skip a/g 1 --dry-run", request: "GET skip/a/g?seq=1"},
	{command: "groups seek a/g --from tip --yes", request: "GET groups/a/g"},
	{command: "groups dead-letters list failing", request: "GET dead-letters/failing"},
	{command: "groups dead-letters retry failing --yes", request: "POST retry/failing", alike: true},
	{command: "groups dead-letters drop failing --yes", request: "DELETE dead-letters/failing", alike: true},
	{command: "groups delete a/g --yes", request: "DELETE groups/failing", alike: true},

	{command: "retention set in/** --age 1h --dry-run", request: "GET retention/preview?filter=in/**&age=1h"},
	{command: "retention set in/** --age 1h --yes", request: "GET retention"},
	{command: "retention list", request: "GET retention"},
	{command: "retention delete in/**", request: "GET retention", alike: true},
	{command: "quotas set in/** --max-topics 9", request: "GET quotas"},
	{command: "quotas list", request: "GET quotas"},
	{command: "quotas delete in/**", request: "GET quotas"},

	{command: "delete in/** --dry-run", request: "GET deletions/preview?filter=in/**&impacts=true"},
	{command: "delete none --yes", request: "POST deletions?filter=none"},
	{command: "delete in/a --erase --yes", request: "POST deletions?filter=in/b&erase=true", alike: true},
	{command: "erasures list", request: "GET erasures"},
	{command: "erasures begin", request: "GET erasures"},

	{command: "certs revoke " + someKey + " --yes", request: "POST revocations?fingerprint=" + someKey},
	{command: "certs list", request: "GET certificates"},
	{command: "tokens create one --publish in/** --ttl 1h", request: "POST tokens/two?publish=in/**", alike: true},
	{command: "tokens list", request: "GET tokens"},
	{command: "tokens rotate one --yes", request: "POST rotate/two", alike: true},
	{command: "tokens revoke one --yes", request: "DELETE tokens/two", alike: true},
}

// withoutTwin lists the other commands that have --json, by the reason.
var withoutTwin = map[string][]string{
	"it works on local files, or measures something itself": {
		"bench", "certs ca", "certs client", "certs gossip-key", "certs node", "contexts", "inspect", "login", "logout",
		"recover-quorum", "reset", "restore", "split", "version",
	},
	"it prints the messages of the stream, or its own progress; get stands for their form": {
		"diff", "export", "groups consume", "import", "mirrors create", "mirrors run", "publish", "subscribe",
	},
	"it needs a token, so testdata/endusers.txtar checks both": {"tokens issue"},
	"HTTP has no such operation": {
		"backup", "erasures forget-backup", "init", "objects", "verify",
	},
	"the HTTP answer has no body": {
		"certs reinstate", "drain", "members delete", "members demote", "members promote", "members transfer-leadership",
	},
}

// restless lists the figures that change all the time.
var restless = []string{
	"age_seconds", "stalled_seconds", "expires_in_seconds", "clock_ahead_seconds", "free_bytes", "heard_time",
	"memory_bytes", "processor_percent", "version",
}

func TestEachJSONHasATwin(t *testing.T) {
	root, known := newRootCmd(), map[*cobra.Command]bool{}
	for _, c := range twins {
		cmd, _, _ := root.Find(strings.Fields(c.command))
		known[cmd] = true
	}
	exempt := map[*cobra.Command]bool{} // with their subcommands
	for _, name := range slices.Concat(slices.Collect(maps.Values(withoutTwin))...) {
		cmd, rest, err := root.Find(strings.Fields(name))
		if err != nil || len(rest) > 0 || known[cmd] {
			t.Errorf("withoutTwin has %s, which is no command or has a twin", name)
		}
		exempt[cmd] = true
	}
	var check func(*cobra.Command)
	check = func(cmd *cobra.Command) {
		if exempt[cmd] {
			return
		}
		if cmd.Flag("json") != nil && !known[cmd] && !cmd.HasSubCommands() {
			t.Errorf("%s has --json: add it to twins, or to withoutTwin", cmd.CommandPath())
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check(root)
}

func TestJSONIsAsOverHTTP(t *testing.T) {
	n := twinNode{t, choraletest.Start(t)}
	n.fill()
	for _, c := range twins {
		own, other := n.compare(c)
		if !c.alike && !reflect.DeepEqual(own, other) { // the node may have been working in the background
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			wait.Until(ctx, 50*time.Millisecond, func() bool {
				own, other = n.compare(c)
				return reflect.DeepEqual(own, other)
			})
			cancel()
		}
		if !reflect.DeepEqual(own, other) {
			t.Errorf("chorale %s prints\n%v\nbut %s answers\n%v", c.command, own, c.request, other)
		}
	}
}

type twinNode struct {
	t *testing.T
	*choraletest.Cluster
}

func (n twinNode) check(_ any, err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// open sends a request such as "GET groups", and wants it to succeed.
func (n twinNode) open(request, body string) io.ReadCloser {
	n.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	q, err := http.NewRequest(method, "http://"+n.HTTPAddresses()[0]+"/v1/"+path, strings.NewReader(body))
	n.check(nil, err)
	q.Close = true
	r, err := new(http.Transport).RoundTrip(q)
	n.check(nil, err)
	n.t.Cleanup(func() { r.Body.Close() })
	if r.StatusCode >= http.StatusMultipleChoices {
		text, _ := io.ReadAll(r.Body)
		n.t.Fatalf("%s: %s %s", request, r.Status, text)
	}
	return r.Body
}

// fill makes the objects that no command of twins creates, so that the lists aren't empty.
func (n twinNode) fill() {
	n.open("POST messages", `{"topic":"in/a","payload":"x","headers":[{"key":"k","value_base64":"/w=="}]}{"topic":"in/b"}`)
	events := n.open("POST join/failing?filter=in/a&dead_letter=dead&timeout=10m", "")
	defer events.Close()
	var e struct {
		Event, Position string
		Lease           uint64
	}
	for d := json.NewDecoder(events); e.Event != "message"; {
		n.check(nil, d.Decode(&e))
	}
	n.open(fmt.Sprint("POST commit/failing?slot=0&after=0&lease=", e.Lease, "&position=", url.QueryEscape(e.Position)),
		`{"topic":"in/a","payload_base64":"/w==","input_seq":1,"failure":"why"}`)
}

// compare returns the output of the command and the answer to the request, without what may differ.
func (n twinNode) compare(c twin) (own, other any) {
	var out, errs bytes.Buffer
	args := append(strings.Fields(c.command), "--json", "--addr", n.Addresses()[0])
	if code := run(args, strings.NewReader(""), &out, &errs); code != exitOK {
		n.t.Fatalf("chorale %s: exit code %d: %s", c.command, code, &errs)
	}
	n.check(nil, json.Unmarshal(out.Bytes(), &own))
	n.check(nil, json.NewDecoder(n.open(c.request, "")).Decode(&other))
	return blur(partOf(own, c.own), c.alike), blur(partOf(other, c.other), c.alike)
}

func partOf(v any, path string) any {
	for key := range strings.FieldsSeq(path) {
		if key == "0" {
			v = v.([]any)[0]
		} else {
			v = v.(map[string]any)[key]
		}
	}
	return v
}

// blur replaces the restless values with their types, or all values.
func blur(v any, all bool) any {
	switch v := v.(type) {
	case map[string]any:
		for key, field := range v {
			v[key] = blur(field, all || slices.Contains(restless, key))
		}
	case []any:
		for i, element := range v {
			v[i] = blur(element, all)
		}
	default:
		if all {
			return fmt.Sprintf("%T", v)
		}
	}
	return v
}
