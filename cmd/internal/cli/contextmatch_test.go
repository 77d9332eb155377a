package cli

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/certs"
	"chorale/internal/must"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// testCA is a CA and the file with its certificate. The zero value stands for plain text.
type testCA struct {
	*certs.CA
	file string
}

func newTestCA(t *testing.T) testCA {
	ca := testCA{must.Get(certs.NewCA(time.Hour)), filepath.Join(t.TempDir(), "ca.crt")}
	must.OK(t, os.WriteFile(ca.file, ca.Cert, 0o600))
	return ca
}

// fakeNode answers requests for its status if they have a token other than "revoked". It records the tokens.
type fakeNode struct {
	api.UnimplementedStreamServer
	address string
	server  *grpc.Server
	open    atomic.Int64 // connections

	mu      sync.Mutex
	cluster string
	members []*api.MemberStatus
	tokens  []string
}

func startFakeNode(t *testing.T, ca testCA, cluster string) *fakeNode {
	var options []grpc.ServerOption
	if ca.CA != nil {
		pair := must.Get(ca.Node("n", time.Hour))
		cert := must.Get(tls.X509KeyPair(pair.Cert, pair.Key))
		options = append(options, grpc.Creds(credentials.NewServerTLSFromCert(&cert)))
	}

	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	n := &fakeNode{address: listener.Addr().String(), cluster: cluster}
	n.server = grpc.NewServer(append(options, grpc.InTapHandle(n.recordToken))...)
	api.RegisterStreamServer(n.server, n)
	go n.server.Serve(countingListener{listener, &n.open})
	t.Cleanup(n.server.Stop)
	return n
}

// countingListener counts the connections that the server hasn't closed yet.
type countingListener struct {
	net.Listener
	open *atomic.Int64
}

type countedConn struct {
	net.Conn
	close func() error
}

func (c countedConn) Close() error { return c.close() }

func (l countingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	l.open.Add(1)
	return countedConn{conn, sync.OnceValue(func() error {
		defer l.open.Add(-1)
		return conn.Close()
	})}, nil
}

func bearerToken(ctx context.Context) string {
	return strings.TrimPrefix(strings.Join(metadata.ValueFromIncomingContext(ctx, api.AuthorizationKey), ""), "Bearer ")
}

// recordToken runs in the goroutine that reads a connection, so it has seen all calls when that connection ends.
func (n *fakeNode) recordToken(ctx context.Context, _ *tap.Info) (context.Context, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if token := bearerToken(ctx); token != "" && !slices.Contains(n.tokens, token) {
		n.tokens = append(n.tokens, token)
	}
	return ctx, nil
}

func (n *fakeNode) GetStatus(ctx context.Context, _ *api.GetStatusRequest) (*api.GetStatusResponse, error) {
	if token := bearerToken(ctx); token == "" || token == "revoked" {
		return nil, status.Error(codes.Unauthenticated, "no valid token")
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	return &api.GetStatusResponse{ClusterId: n.cluster, Members: n.members}, nil
}

func (n *fakeNode) addMember(member *fakeNode) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.members = append(n.members, &api.MemberStatus{ApiAddress: member.address})
}

// takeTokens returns the tokens that the node has got since the last call. All clients must be closed. A client also
// makes calls in the background, and those can arrive after its end, so takeTokens waits for the connections to end.
func (n *fakeNode) takeTokens(t *testing.T) string {
	must.Eventually(t, "the end of all connections", func() bool { return n.open.Load() == 0 })

	n.mu.Lock()
	defer n.mu.Unlock()
	tokens := strings.Join(n.tokens, ",")
	n.tokens = nil
	return tokens
}

// useProd saves the context prod with one node, and makes it the current one.
func useProd(t *testing.T, listed *fakeNode, ca testCA, token string) {
	c := emptyContexts(t)
	must.OK(t, c.Save("prod", parsed(t, "--addr="+listed.address, "--tls-ca="+ca.file, "--token="+token).Flags()))
	must.OK(t, c.Use("prod"))
}

// configured returns the connection of a command with these words: flags, and variables such as CHORALE_ADDR=x.
func configured(t *testing.T, words string) (*Connection, *cobra.Command) {
	for _, flag := range append(contextKeys(), "context", "config") {
		t.Setenv(EnvName(flag), "")
	}

	var flags []string
	for word := range strings.FieldsSeq(words) {
		if name, value, _ := strings.Cut(word, "="); strings.HasPrefix(name, envPrefix) {
			t.Setenv(name, value)
		} else {
			flags = append(flags, word)
		}
	}

	n, cmd := new(Connection), new(cobra.Command)
	cmd.Flags().String("config", "", "")
	n.AddFlags(cmd)
	n.AddFlags(new(cobra.Command)) // the subcommands of a command often share one Connection
	must.OK(t, cmd.ParseFlags(flags))
	must.OK(t, Apply(cmd))
	return n, cmd
}

// askOnce asks all nodes of a connection for their status, and returns the error that a command would show.
func askOnce(t *testing.T, n *Connection) error {
	c, err := n.Dial()
	if err != nil {
		return err
	}
	defer c.Close()

	nodes := AskAll(t.Context(), c, time.Minute)
	failed := slices.DeleteFunc(nodes, func(s NodeStatus) bool { return s.Err == nil })
	if len(failed) > 0 {
		return n.Unreachable(failed)
	}
	return nil
}

// TestWhoGetsTheToken tries each way to name an address. The stranger is a node of another cluster that the connection
// can't tell from a member, as with a company's CA, with the CAs of the system, or in plain text.
func TestWhoGetsTheToken(t *testing.T) {
	for name, ca := range map[string]testCA{"TLS": newTestCA(t), "plain text": {}} {
		listed, member, stranger := startFakeNode(t, ca, "A"), startFakeNode(t, ca, "A"), startFakeNode(t, ca, "B")
		listed.addMember(member)
		stranger.addMember(listed) // what a stranger claims doesn't count
		stranger.addMember(stranger)
		useProd(t, listed, ca, "secret")

		config := filepath.Join(t.TempDir(), "config")
		for _, form := range []string{
			"--addr=ADDR", "CHORALE_ADDR=ADDR", "--config=" + config, "CHORALE_CONTEXT=prod --addr=ADDR",
			"--context=prod --addr=ADDR", "--addr=ADDR CHORALE_TLS_CA=" + ca.file,
		} {
			for addresses, belongs := range map[string]bool{
				listed.address: true,
				member.address: true,
				strings.Replace(member.address, "127.0.0.1", "localhost", 1): true,
				listed.address + "," + member.address:                        true,
				stranger.address:                                             false,
				listed.address + "," + stranger.address:                      false,
				member.address + "," + stranger.address:                      false,
			} {
				must.OK(t, os.WriteFile(config, []byte("addr = "+addresses), 0o600))
				words := strings.ReplaceAll(form, "ADDR=ADDR", "ADDR="+addresses)
				words = strings.ReplaceAll(words, "addr=ADDR", "addr="+addresses)

				n, cmd := configured(t, words)
				err := askOnce(t, n)
				if got := stranger.takeTokens(t); got != "" {
					t.Errorf("%s, %s: the stranger got the token %s", name, words, got)
				}
				if belongs && (err != nil || cmd.Flag("context").Value.String() != "prod") {
					t.Errorf("%s, %s: got the context %s, and %v", name, words, cmd.Flag("context").Value, err)
				}
				if !belongs && (err == nil || !strings.Contains(err.Error(), "prod.conf")) {
					t.Errorf("%s, %s: got %v, want advice about the context", name, words, err)
				}
			}
		}
	}
}

// TestOwnSettingsWithAnAddress checks that the current context neither overrides the settings of a command, nor makes
// it contact the context's cluster without need.
func TestOwnSettingsWithAnAddress(t *testing.T) {
	ca, otherCA := newTestCA(t), newTestCA(t)
	listed, member := startFakeNode(t, ca, "A"), startFakeNode(t, ca, "A")
	dev, staging := startFakeNode(t, testCA{}, "B"), startFakeNode(t, otherCA, "C")
	listed.addMember(member)
	useProd(t, listed, ca, "secret")

	t.Chdir(t.TempDir())
	pair := must.Get(ca.Client("me", time.Hour))
	must.OK(t, os.WriteFile("crt", pair.Cert, 0o600))
	must.OK(t, os.WriteFile("key", pair.Key, 0o600))
	must.OK(t, os.WriteFile("token", []byte("own"), 0o600))

	for _, test := range []struct {
		node                     *fakeNode
		words                    string
		wantAtNode, wantAtListed string
	}{
		{member, "CHORALE_TOKEN=own", "own", "secret"},
		{member, "CHORALE_TOKEN_FILE=token", "own", "secret"},
		{member, "CHORALE_TLS_CERT=crt CHORALE_TLS_KEY=key", "", "secret"},
		{member, "CHORALE_TLS_CERT=crt", "", "secret"}, // the missing key is an error
		{member, "CHORALE_TOKEN=own CHORALE_TLS_CA=" + ca.file, "own", ""},
		{member, "--context=prod --token=own", "own", "own"},
		{member, "--context=none --tls-ca=" + ca.file, "", ""},
		{member, "CHORALE_CONTEXT=none --tls-ca=" + ca.file, "", ""},
		{member, "--tls-ca=" + otherCA.file, "", ""},
		{dev, "--token=own", "own", ""},
		{dev, "--token=own CHORALE_CONTEXT=missing", "own", ""},
		{dev, "", "", ""},
		{staging, "", "", ""},
		{staging, "--tls-ca=" + otherCA.file, "", ""},
	} {
		n, _ := configured(t, test.words+" --addr="+test.node.address)
		err := askOnce(t, n)
		atNode, atListed := test.node.takeTokens(t), listed.takeTokens(t)
		if atNode != test.wantAtNode || atListed != test.wantAtListed {
			t.Errorf("%q: the node got %q, and the listed node got %q. The error is %v", test.words, atNode, atListed, err)
		}
	}
}

// TestNodeThatJoinsLater checks that a command can wait until the cluster lists a new node, but not for a mistake.
func TestNodeThatJoinsLater(t *testing.T) {
	for _, form := range []string{"--addr=", "--context=prod --addr="} {
		ca := newTestCA(t)
		listed, newcomer := startFakeNode(t, ca, "A"), startFakeNode(t, ca, "A")
		check := func(when string, n *Connection, wantPermanent bool) {
			t.Helper()
			// Without the context, a real node would refuse the connection with ErrTLS.
			if err := askOnce(t, n); err == nil || n.IsPermanent(client.ErrTLS) != wantPermanent {
				t.Errorf("%s, %s: got %v, want an error with IsPermanent = %v", form, when, err, wantPermanent)
			}
			if got := newcomer.takeTokens(t); got != "" {
				t.Errorf("%s, %s: the new node got the token", form, when)
			}
		}
		command := func(node *fakeNode) *Connection {
			n, _ := configured(t, form+node.address)
			return n
		}

		useProd(t, listed, ca, "revoked")
		check("with a revoked token", command(newcomer), true)

		useProd(t, listed, ca, "secret")
		check("with another CA", command(startFakeNode(t, newTestCA(t), "B")), true)

		waiting := command(newcomer)
		check("before it has joined", waiting, false)
		listed.addMember(newcomer)
		waiting.context.checkedAt = time.Now().Add(-retryPause)
		if !waiting.RetryContext() || askOnce(t, waiting) != nil || waiting.RetryContext() {
			t.Errorf("%s: the context doesn't apply after the node has joined", form)
		}
		newcomer.takeTokens(t)

		listed.server.Stop()
		check("while the listed node is down", command(newcomer), false)

		empty := startFakeNode(t, ca, "") // it lists whatever it finds by gossip
		empty.addMember(newcomer)
		useProd(t, empty, ca, "secret")
		check("while the listed node has no cluster", command(newcomer), false)
	}
}

// TestLoginGoesOnlyToMembers checks that a login counts as a credential of its context.
func TestLoginGoesOnlyToMembers(t *testing.T) {
	listed, member := startFakeNode(t, testCA{}, "A"), startFakeNode(t, testCA{}, "A")
	stranger := startFakeNode(t, testCA{}, "B")
	listed.addMember(member)

	c, _ := loggedIn(t, time.Hour)
	must.OK(t, c.write("prod"+contextSuffix, []byte("addr = "+listed.address)))
	must.OK(t, c.Use("prod"))
	jwt := must.Get(c.Login("prod")).IDToken

	for _, form := range []string{"--addr=", "--context=prod --addr="} {
		for node, want := range map[*fakeNode]string{listed: jwt, member: jwt, stranger: ""} {
			n, _ := configured(t, form+node.address)
			err := askOnce(t, n)
			if got := node.takeTokens(t); got != want {
				t.Errorf("%s: a node of cluster %s got %.10q, and the error is %v", form, node.cluster, got, err)
			}
		}
	}
}

// TestHTTPAddresses checks that only the credentials of a context are limited to the HTTP addresses of the members.
func TestHTTPAddresses(t *testing.T) {
	listed := startFakeNode(t, testCA{}, "A")
	listed.members = []*api.MemberStatus{{ApiAddress: listed.address, HttpAddress: "member:7071"}}
	useProd(t, listed, testCA{}, "secret")

	for words, usesContext := range map[string]bool{
		"":                         true,
		"--context=prod":           true,
		"--addr=" + listed.address: true,
		"--context=none --token=own --addr=" + listed.address: false,
	} {
		n, _ := configured(t, words)
		must.OK(t, n.CheckHTTPAddresses([]string{"member:7071"}))
		if err := n.CheckHTTPAddresses([]string{"member:7071", "stranger:7071"}); (err != nil) != usesContext {
			t.Errorf("%q: got %v for the address of a stranger", words, err)
		}
	}

	useProd(t, listed, testCA{}, "")
	n, _ := configured(t, "")
	if err := n.CheckHTTPAddresses([]string{"stranger:7071"}); err != nil {
		t.Errorf("a context without credentials has nothing to protect, but got %v", err)
	}
}
