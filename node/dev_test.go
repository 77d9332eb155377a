package node_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/membership"
	. "chorale/node"
	"chorale/node/replica/datadir"
)

// TestDevExpect checks whether the nodes may bootstrap a cluster, given their identities.
func TestDevExpect(t *testing.T) {
	const cluster = `"cluster_id":"0123456789abcdef0123456789abcdef"`
	member := `{"node_id":"n",` + cluster + `}`
	founder := `{"node_id":"n",` + cluster + `,"founders":[1,2,3]}`
	empty := `{"node_id":"n"}`
	for name, test := range map[string]struct {
		identities []string // of n1, n2 ...; "" means no data directory
		nodes      int
		want       int
	}{
		"none":               {nil, 3, 3},
		"bootstrapping":      {[]string{founder, empty}, 3, 3},
		"more":               {[]string{member, member, member}, 5, 0},
		"the first is wiped": {[]string{"", member, member}, 1, 0},
		"one cannot be read": {[]string{"{", member}, 3, 0},
	} {
		dir := t.TempDir()
		for i, identity := range test.identities {
			if identity == "" {
				continue
			}
			text := []byte(identity)
			if id := new(membership.Identity); json.Unmarshal(text, id) == nil {
				text = datadir.EncodeIdentity(*id)
			}
			data := filepath.Join(dir, fmt.Sprintf("n%d", i+1))
			if err := errors.Join(os.Mkdir(data, 0o755),
				os.WriteFile(filepath.Join(data, "identity.json"), text, 0o644)); err != nil {
				t.Fatal(err)
			}
		}
		if got := (Dev{Nodes: test.nodes, Dir: dir}).Configs()[0].BootstrapExpect; got != test.want {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}

// TestDevMembersChange checks that the cluster continues without a node that was drained or removed, and that
// new nodes can join it in the same directory.
func TestDevMembersChange(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	dir := t.TempDir()
	seq := 0
	during := func(nodes int, f func(a []Addresses, left <-chan string)) {
		log := &testLog{t: t}
		defer log.dumpIfFailed()
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		left := make(chan string, nodes)
		err := RunDev(ctx, Dev{
			Nodes: nodes, Port: devPort(t, nodes), Dir: dir, LogLevel: "debug", LogOutput: log,
			Left: func(id string, err error) { left <- fmt.Sprint(id, " ", err) },
			Ready: func(a []Addresses) {
				go func() { // Left is called meanwhile
					defer cancel()
					checkVoters(t, a)
					f(a, left)
					seq++
					publish(t, dial(t, a[0].API), "a", "x")
					if got := recoverAll(t, dial(t, a[0].API)); len(got) != seq {
						t.Errorf("of %d messages there are %q", seq, got)
					}
				}()
			},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	wait := func(left <-chan string, want string) {
		select {
		case got := <-left:
			wants(t, got, want)
		case <-time.After(patience):
			t.Errorf("nobody has left: want %s", want)
		}
	}
	during(3, func(a []Addresses, left <-chan string) {
		admin := api.NewAdminClient(conn(t, a[1].API))
		within(t, "n2 drains", func() bool { // refused while another node stalls
			_, err := admin.Drain(t.Context(), &api.DrainRequest{NodeId: "n2"})
			return err == nil
		})
		wait(left, "n2 <nil>")
	})
	during(3, func(a []Addresses, left <-chan string) {
		if err := remove(t, api.NewAdminClient(conn(t, a[0].API)), "n3"); err != nil {
			t.Error(err)
		}
		wait(left, "n3 node n3 was removed")
	})
	during(3, func(a []Addresses, left <-chan string) { wait(left, "n3 node n3 was removed") })
	if err := os.RemoveAll(filepath.Join(dir, "n3")); err != nil {
		t.Fatal(err)
	}
	during(4, func(a []Addresses, left <-chan string) {
		if len(a) != 4 || len(left) > 0 {
			t.Errorf("nodes %v, and %d have left", a, len(left))
		}
	})
}

// checkVoters checks that each of the nodes votes.
func checkVoters(t *testing.T, nodes []Addresses) {
	for _, a := range nodes {
		list, err := api.NewAdminClient(conn(t, a.API)).ListMembers(t.Context(), &api.ListMembersRequest{})
		votes := func(m *api.Member) bool { return m.NodeId == a.ID && m.Role == api.Member_VOTER }
		if !slices.ContainsFunc(list.GetMembers(), votes) {
			t.Errorf("the cluster is ready, but %s doesn't vote (error: %v)", a.ID, err)
		}
	}
}

// TestDevEndsDuringRemoval stops the cluster as soon as a node learns of its removal. That is no error.
func TestDevEndsDuringRemoval(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	log := cancelingLog{&testLog{t: t}, "this node was removed", cancel}
	defer log.dumpIfFailed()

	err := RunDev(ctx, Dev{
		Nodes: 3, Port: devPort(t, 3), Dir: t.TempDir(), LogOutput: log, Left: func(string, error) {},
		Ready: func(a []Addresses) {
			admin := api.NewAdminClient(conn(t, a[0].API))
			within(t, "n3 is removed", func() bool { // refused while another node stalls
				_, err := admin.ChangeMember(ctx, &api.ChangeMemberRequest{NodeId: "n3", Change: api.ChangeMemberRequest_REMOVE})
				return err == nil || ctx.Err() != nil
			})
		},
	})
	if err != nil || !log.says(log.text) || log.says(StoppedByError) {
		t.Errorf("got %v, want a removal and no error, also in the log", err)
	}
}

// cancelingLog calls cancel when a line contains the text.
type cancelingLog struct {
	*testLog
	text   string
	cancel func()
}

func (l cancelingLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(l.text)) {
		l.cancel()
	}
	return l.testLog.Write(line)
}

// devPort reserves the ports of a dev cluster and returns the first one.
func devPort(t *testing.T, nodes int) int {
	return int(netip.MustParseAddrPort(freeAddresses(t, nodes*DevPortStride)[0]).Port())
}
