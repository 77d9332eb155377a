package service

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/message"
)

// explain reads a whole explanation and checks what must hold for every one.
func (r *rig) explain(q *api.SubscribeRequest) (*api.Opened, []*api.ExplainPart, *api.ExplainTotal, error) {
	r.t.Helper()
	stream := open(r, Explain, r.root, q)
	var opened *api.Opened
	var parts []*api.ExplainPart
	for {
		m, err := stream.Recv()
		if err != nil {
			return nil, nil, nil, err
		}
		if (opened == nil) != (m.Opened != nil) {
			r.t.Fatalf("opened is %v after %d parts", m.Opened, len(parts))
		}
		if m.Opened != nil {
			opened = m.Opened
		}
		parts = append(parts, m.Parts...)
		if m.Total == nil {
			continue
		}
		if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
			r.t.Errorf("after the total: %v", err)
		}
		return opened, parts, m.Total, nil
	}
}

// TestExplain compares explanations with what the subscriptions then deliver.
func TestExplain(t *testing.T) {
	r := newRig(t, true)
	for range 60 { // 1.9 MiB; the tip has 1 MiB
		r.Publish(strings.Repeat("x", 8000), "a/b/1", "a/b/2", "c/1", "c/2")
	}
	r.Until("the tip continues the files", func() bool {
		files := r.Catalog().Files()
		return len(files) > 5 && files[len(files)-1].Last+1 >= r.Status().Tip.First
	})
	for _, q := range []*api.SubscribeRequest{
		{Filters: []string{"**"}}, {Filters: []string{"a/**", "a/b/1"}},
		{Filters: []string{"c/2", "none"}, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: 50}},
		{Filters: []string{"**"}, Start: &api.SubscribeRequest_FromTip{FromTip: true}},
	} {
		opened, parts, total, err := r.explain(q)
		if err != nil {
			t.Fatal(err)
		}
		at, sources := opened.AfterSeq, ""
		for _, p := range parts {
			if p.FirstSeq != at+1 {
				t.Errorf("%q: a part starts at %d after %d", q.Filters, p.FirstSeq, at)
			}
			if s := p.Source.String() + " "; !strings.HasSuffix(sources, s) {
				sources += s
			}
			at = p.LastSeq
		}
		if at != 240 {
			t.Errorf("%q: parts to %d, %v", q.Filters, at, total)
		}
		if want := "FILES TIP "; sources != want && opened.AfterSeq < 240 {
			t.Errorf("%q is read from %s, want %s", q.Filters, sources, want)
		}
		q.UntilTip = true
		g, err := r.drain(q)
		n := uint64(len(g))
		size := n * uint64(message.Stride(message.HeadBytes+1+8000))
		if err != nil || n < total.Messages.Low || n > total.Messages.High || size < total.Bytes.Low ||
			size > total.Bytes.High ||
			q.Start == nil && n != total.Messages.Estimate {
			t.Errorf("%q: got %d messages of %d bytes, the explanation was %v: %v", q.Filters, n, size, total, err)
		}
	}
}

// TestExplainRefused checks that the errors are those of a subscription.
func TestExplainRefused(t *testing.T) {
	r := newRig(t, true)
	r.Publish("x", "a")
	for want, q := range map[Kind]*api.SubscribeRequest{
		Invalid:    {Filters: []string{"a//b"}},
		OutOfRange: {Filters: []string{"a"}, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: 2}},
		Refused:    {Filters: []string{"a"}, ClusterId: fmt.Sprintf("%032x", 1)},
	} {
		q.UntilTip = true
		_, _, _, err := r.explain(q)
		_, other := r.drain(q)
		if kindOf(err) != want || err.Error() != other.Error() {
			t.Errorf("%v: %v, a subscription: %v", q, err, other)
		}
	}
	if _, _, _, err := newRig(t,
		false).explain(&api.SubscribeRequest{Filters: []string{"a"}}); kindOf(err) != Unavailable {
		t.Errorf("not ready: %v", err)
	}
}

// TestExplainHidesForeignTopics reads files that begin and end with the topics of other tenants.
func TestExplainHidesForeignTopics(t *testing.T) {
	r := newRig(t, true)
	tenant := r.token(r.root, "tenant", &api.Rights{Subscribe: []string{"m/**", "z/**"}})
	for range 60 { // 1.4 MiB; the tip has 1 MiB
		r.Publish(strings.Repeat("x", 8000), "a/secret", "m/1", "z/own")
	}
	r.Until("there are files", func() bool { return len(r.Catalog().Files()) > 10 })
	for caller, want := range map[*Caller]string{r.root: "a/secret to z/own", tenant: " to z/own"} {
		seen := map[string]bool{}
		stream := open(r, Explain, caller, &api.SubscribeRequest{Filters: []string{"m/**"}})
		for m, err := stream.Recv(); err == nil; m, err = stream.Recv() {
			for _, p := range m.Parts {
				for _, s := range p.Stores {
					seen[s.FirstTopic+" to "+s.LastTopic] = true
					hidden := caller == tenant
					if hidden != (s.Topics == 0) || hidden != (s.Messages == 0) || hidden != (s.Bytes == 0) {
						t.Errorf("the figures must be hidden from the tenant, and only from it: %v", s)
					}
				}
				sizes := p.TableBytes + p.ReadBytes + p.CachedBytes + p.DecodedBytes
				if p.FilesRead > 0 && ((sizes == 0) != (caller == tenant) || p.Bytes.Estimate == 0) {
					t.Errorf("the tenant must see its own bytes, and only others the sizes of blocks: %v", p)
				}
			}
			if sum := m.Total; sum != nil &&
				(sum.SizesHidden != (caller == tenant) || sum.SizesHidden != (sum.ReadBytes+sum.DecodedBytes == 0)) {
				t.Errorf("total %v", sum)
			}
			text := m.String()
			if caller == tenant && (strings.Contains(text, "secret") || strings.Contains(text, "_audit")) {
				t.Errorf("the tenant sees %s", text)
			}
		}
		if !seen[want] {
			t.Errorf("got %v, want %q", seen, want)
		}
	}
}
