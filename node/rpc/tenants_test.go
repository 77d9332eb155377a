package rpc

import (
	"context"
	"encoding/json"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// auditLog returns the payloads of the audit log.
func (r *rig) auditLog() (out [][]byte) {
	stream := must(r.client.Subscribe(r.t.Context(), &api.SubscribeRequest{Filters: []string{access.AuditTopic}, UntilTip: true}))
	for m, err := stream.Recv(); err == nil; m, err = stream.Recv() {
		for record := range message.Records(m.Records) {
			out = append(out, record.Payload())
		}
	}
	return out
}

func TestAuditRecordsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for i, size := range []int{maxAuditedBytes/6 - 10, maxAuditedBytes - 10, 1 << 20} { // each byte needs an escape of six
		team := r.token(t.Context(), "team"+strconv.Itoa(i), adminOf("a/**"))
		_, err := r.access.RevokeToken(team, &api.TokenName{Name: strings.Repeat("\x0e", size)})
		if want := []codes.Code{codes.NotFound, codes.InvalidArgument}[min(i, 1)]; status.Code(err) != want {
			t.Errorf("a name of %d bytes: got %v, want %v", size, err, want)
		}
	}
	if n := len(slices.MaxFunc(r.auditLog(), func(a, b []byte) int { return len(a) - len(b) })); n < 16_000 || n > 17_000 {
		t.Errorf("the largest record has %d bytes, want that of the first request", n)
	}
}

func TestAuditTellsNamesakesApart(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	shop, first := r.token(t.Context(), "shop", adminOf("shop/**")), r.token(t.Context(), "alice", adminOf("**"))
	firstID := must(r.access.ListTokens(first, &api.ListTokensRequest{})).Tokens[1].Id
	must(r.access.RevokeToken(first, &api.TokenName{Name: "alice"}))
	must(r.access.RevokeToken(r.token(shop, "alice", adminOf("shop/**")), &api.TokenName{Name: "alice"}))
	var got [][]auditToken
	for _, payload := range r.auditLog() {
		var record auditRecord
		if must(0, json.Unmarshal(payload, &record)); record.By == "token alice" && record.Request != nil {
			got = append(got, record.Tokens)
		}
	}
	if len(got) != 2 || !slices.Equal(got[0], []auditToken{{access.ID(firstID), "alice"}}) ||
		len(got[1]) != 2 || got[1][0].ID == got[0][0].ID || got[1][1].Name != "shop" {
		t.Errorf("got callers %v, want alice with ID %d, and another alice below shop", got, firstID)
	}
}

// TestTotalsAreRounded checks that a team can't watch the size of the files grow byte by byte.
func TestTotalsAreRounded(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	team := r.token(t.Context(), "team", adminOf("a/**"))
	must(r.access.SetRetention(team, &api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "a/x", MaxBytes: 1001}}))
	r.publish(strings.Repeat("x", 40_000), "b", "b", "b")
	r.until("there is a file", func() bool { return len(r.replica.Files()) > 0 })
	for ctx, coarse := range map[context.Context]bool{t.Context(): false, team: true} {
		page := httptest.NewRecorder()
		r.server.HTTP().ServeHTTP(page, httptest.NewRequestWithContext(incoming(ctx), "GET", metricsPage, nil))
		metric := regexp.MustCompile(`(?m)^chorale_data_bytes (.*)`).FindStringSubmatch(page.Body.String())
		kept := must(r.access.GetRetention(ctx, &api.GetRetentionRequest{}))
		for where, bytes := range map[string]uint64{
			"metrics":   uint64(must(strconv.ParseFloat(metric[1], 64))),
			"status":    must(r.client.GetStatus(ctx, &api.GetStatusRequest{})).History.Bytes,
			"retention": kept.Bytes,
		} {
			if bytes == 0 || (bytes == sizeStep) != coarse {
				t.Errorf("%s: the files have %d bytes, want rounded: %v", where, bytes, coarse)
			}
		}
		if kept.Policies[0].MaxBytes != 1001 {
			t.Errorf("a limit was rounded: %v", kept.Policies)
		}
	}
}

// TestStoredBytesOfTeam checks that a team can't evade its quota, and that only those who may list a quota see its metrics.
func TestStoredBytesOfTeam(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	root := t.Context()
	must(r.access.SetQuota(root, &api.Quota{Default: true, StoredBytes: 1500}))
	team, other := r.token(root, "team", adminOf("a/**")), r.token(root, "other", adminOf("b/**"))
	child := r.token(team, "child", &api.Rights{Publish: []string{"a/**"}})
	payload := strings.Repeat("x", 1000)
	forged := batch(payload, "a/x")
	message.SetProducer(forged, message.ProducerID{}, 12345)
	got := []string{r.outcomes(team, batch(payload, "a/x")), r.outcomes(child, forged), r.outcomes(other, batch(payload, "b/x"))}
	if !slices.Equal(got, []string{"STORED", "STORAGE_FULL", "STORED"}) {
		t.Errorf("the team, its child and another team got %v", got)
	}
	if _, err := r.access.SetQuota(team, &api.Quota{Token: "team", Remove: []string{"stored_bytes"}}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("the team removes its quota: got %v", err)
	}
	for ctx, want := range map[context.Context]string{team: `token="team"} 10`, child: `token="team"} 1.048576e+06`, other: `token="other"} 10`} {
		page := httptest.NewRecorder()
		r.server.HTTP().ServeHTTP(page, httptest.NewRequestWithContext(incoming(ctx), "GET", metricsPage, nil))
		lines := regexp.MustCompile(`(?m)^chorale_quota_stored_bytes.*`).FindAllString(page.Body.String(), -1)
		if len(lines) != 1 || !strings.Contains(lines[0], want) {
			t.Errorf("got the metrics %q, want one with %s", lines, want)
		}
	}
}

// TestTeamsAreKnownFromTheLog checks who counts as another team for fair sharing.
func TestTeamsAreKnownFromTheLog(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	team, other := r.token(t.Context(), "team", adminOf("a/**")), r.token(t.Context(), "other", adminOf("b/**"))
	id := access.ID(must(r.access.ListTokens(team, &api.ListTokensRequest{})).Tokens[0].Id)
	r.outcomes(r.token(team, "child", adminOf("a/**")), batch("x", "a"))
	if r.replica.Share().Crowded(id) {
		t.Error("the audit log or the team's own child counts as another team")
	}
	if r.outcomes(other, batch("x", "b")); !r.replica.Share().Crowded(id) {
		t.Error("the other team doesn't count")
	}
}
