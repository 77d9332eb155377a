package browsertest

import (
	"bufio"
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs"

	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"
)

// The test in this file logs in at the OpenID Connect provider of ZITADEL's library, with the storage and the login
// pages of its example.

const password = "correct horse"

// directory has the groups of each user.
type directory map[string][]string

func (d directory) ExampleClientID() string { return "unused" }

func (d directory) GetUserByUsername(name string) *storage.User { return d.GetUserByID(name) }

func (d directory) GetUserByID(name string) *storage.User {
	if d[name] == nil {
		return nil
	}
	return &storage.User{ID: name, Username: name, Password: password, Email: name + "@example.org", EmailVerified: true}
}

// company adds to the example's storage what an administrator would configure.
type company struct {
	*storage.Storage
	directory directory
}

// SetUserinfoFromRequest puts the user's address and groups into the ID token.
func (c company) SetUserinfoFromRequest(
	ctx context.Context, info *oidc.UserInfo, request op.IDTokenRequest, _ []string,
) error {
	info.AppendClaims("groups", c.directory[request.GetSubject()])
	return c.Storage.SetUserinfoFromRequest(ctx, info, request, request.GetScopes())
}

// GetClientByClientID lets the public client use the device flow.
func (c company) GetClientByClientID(ctx context.Context, id string) (op.Client, error) {
	found, err := c.Storage.GetClientByClientID(ctx, id)
	if id == "command" {
		return deviceClient{found}, err
	}
	return found, err
}

// CreateAccessAndRefreshTokens binds the refresh token of a device flow to its client, which the example doesn't do.
func (c company) CreateAccessAndRefreshTokens(
	ctx context.Context, request op.TokenRequest, current string,
) (string, string, time.Time, error) {
	if d, ok := request.(*op.DeviceAuthorizationState); ok {
		request = &storage.AuthRequest{ApplicationID: d.ClientID, UserID: d.Subject, Scopes: d.Scopes}
	}
	return c.Storage.CreateAccessAndRefreshTokens(ctx, request, current)
}

type deviceClient struct{ op.Client }

func (deviceClient) GrantTypes() []oidc.GrantType {
	return []oidc.GrantType{oidc.GrantTypeDeviceCode, oidc.GrantTypeRefreshToken}
}

// provider is the running provider.
type provider struct {
	issuer, caFile, secretFile string
	down                       atomic.Bool
}

func startProvider(t *testing.T, console string) *provider {
	server, users := httptest.NewUnstartedServer(nil), directory{"alice": {"staff", "orders"}, "mallory": {"visitors"}}
	dir := t.TempDir()
	p := &provider{
		issuer: "https://" + server.Listener.Addr().String() + "/",
		caFile: filepath.Join(dir, "ca.crt"), secretFile: filepath.Join(dir, "secret"),
	}
	store := storage.NewStorageWithClients(users, map[string]*storage.Client{
		"chorale": storage.WebClient("chorale", "hunter2", console), "command": storage.NativeClient("command"),
	})
	handler := exampleop.SetupServer(p.issuer, company{store, users}, slog.New(slog.DiscardHandler), false)
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p.down.Load() {
			http.Error(w, "down", http.StatusServiceUnavailable)
		} else {
			handler.ServeHTTP(w, r)
		}
	})
	server.StartTLS()
	t.Cleanup(server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	must.OK(t, os.WriteFile(p.caFile, ca, 0o600))
	must.OK(t, os.WriteFile(p.secretFile, []byte("hunter2\n"), 0o600))
	return p
}

// balance makes a server a proxy that removes a prefix, and sends each request to the next node.
func (c *cluster) balance(t *testing.T, server *httptest.Server, prefix string) {
	o, err := c.Nodes[0].ClientOptions()
	must.OK(t, err)
	o.TLS.Certificates, o.TLS.GetClientCertificate = nil, nil // the proxy has no rights of its own
	var turn atomic.Int64
	server.Config.Handler = http.StripPrefix(prefix, &httputil.ReverseProxy{
		Transport: &http.Transport{TLSClientConfig: o.TLS}, FlushInterval: -1,
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "https", Host: c.Nodes[int(turn.Add(1))%len(c.Nodes)].HTTP})
			r.SetXForwarded()
		},
	})
	server.StartTLS()
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
}

// login is a browser in front of a cluster that trusts a provider.
type login struct {
	*browser
	*cluster
	*provider
	proxy *httptest.Server
}

func TestLogin(t *testing.T) {
	// The console is at localhost and the provider at 127.0.0.1, so they are different sites for the browser.
	l := login{proxy: httptest.NewUnstartedServer(nil)}
	site := "https://" + strings.Replace(l.proxy.Listener.Addr().String(), "127.0.0.1", "localhost", 1) + "/tools/chorale/"
	l.provider = startProvider(t, site)
	l.cluster = startEmptyCluster(t, "--oidc-issuer", l.issuer, "--oidc-client-id", "chorale", "--oidc-ca", l.caFile,
		"--oidc-secret-file", l.secretFile, "--oidc-audiences", "command")
	l.balance(t, l.proxy, "/tools/chorale")
	for group, rights := range map[string]admin.Rights{
		"staff": {Subscribe: []string{"news/**"}}, "orders": {Admin: []string{"orders/**"}},
	} {
		_, err := admin.New(l.client).CreateToken(t.Context(), group, admin.TokenOptions{Group: group, Rights: rights})
		must.OK(t, err)
	}
	l.publish(t, "news/today", "single sign-on works")
	l.browser = startBrowser(t, site, l.issuer)
	l.briefAudits = true
	l.step(t, "without rights", l.withoutRights)
	l.step(t, "a forged link", l.forgedLink)
	l.step(t, "the console", l.console)
	l.step(t, "the command", l.command)
}

// enterPassword fills in the provider's form.
func (l login) enterPassword(user string) {
	l.until("the provider's page", func() bool {
		has, _, _ := l.Has("#password") // the page may be loading
		return has
	})
	l.MustElement("#username").MustInput(user)
	l.MustElement("#password").MustInput(password)
	l.leave(func() { l.MustElement("button").MustClick() })
}

func (l login) logIn(user string) {
	l.leave(func() { l.click("Log in at 127.0.0.1") })
	l.enterPassword(user)
}

func (l login) withoutRights(*testing.T) {
	l.open("cluster")
	l.see("main", "Log in at")
	l.audit("login")
	l.logIn("mallory")
	l.see("main", `Sign in..."mallory@example.org" has no rights...[visitors]`)
}

func (l login) forgedLink(*testing.T) {
	l.loadURL(l.site + "?code=mine&state=mine")
	l.see("main", "This browser hasn't begun the login")
}

func (l login) console(t *testing.T) {
	l.open("messages", "filter", "news/**", "from", "1")
	l.logIn("alice")
	l.see("#caller", "alice@example.org")
	l.see("main", "single sign-on works") // on the page that the link named
	if at := l.MustInfo().URL; strings.Contains(at, "code=") {
		t.Errorf("the address has the code: %s", at)
	}
	l.audit("logged-in")

	l.down.Store(true) // a session doesn't need the provider
	l.open("operate", "part", "tokens")
	l.see("main", "staff (group staff) you")
	l.audit("group-tokens")
	l.down.Store(false)

	cookies := l.MustCookies(l.site + "v1/session")
	if len(cookies) != 1 || !cookies[0].HTTPOnly || !cookies[0].Secure || cookies[0].Path != "/tools/chorale/v1" {
		t.Fatalf("the cookies are %+v", cookies)
	}
	stolenCookieGets := func(status int) bool {
		return !slices.ContainsFunc(l.Nodes, func(*procs.Node) bool { // the proxy takes turns
			q, err := http.NewRequestWithContext(t.Context(), "GET", l.proxy.URL+"/tools/chorale/v1/session", nil)
			must.OK(t, err)
			q.AddCookie(&http.Cookie{Name: cookies[0].Name, Value: cookies[0].Value})
			r, err := l.proxy.Client().Do(q)
			must.OK(t, err)
			defer r.Body.Close()
			return r.StatusCode != status
		})
	}
	l.until("all nodes accept the cookie", func() bool { return stolenCookieGets(http.StatusOK) })
	l.click("Sign out")
	l.see("h1", "Sign in")
	l.until("all nodes refuse the cookie", func() bool { return stolenCookieGets(http.StatusUnauthorized) })
}

func (l login) command(t *testing.T) {
	home := t.TempDir()
	chorale := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), *binary, args...)
		cmd.Env = []string{"XDG_CONFIG_HOME=" + home}
		return cmd
	}
	want := func(text string, args ...string) {
		t.Helper()
		if out, err := chorale(args...).CombinedOutput(); !strings.Contains(fmt.Sprint(string(out), err), text) {
			t.Errorf("%s: want %s, got %s (%v)", args, text, out, err)
		}
	}
	want("prod", "context", "add", "prod", "--addr", l.Nodes[0].API, "--tls-ca", l.Certs.Files("n1").CA)
	want("yes", "context", "use", "prod")
	cmd := chorale("login", "--oidc-issuer", l.issuer, "--oidc-client-id", "command", "--oidc-ca", l.caFile)
	pipe, err := cmd.StdoutPipe()
	must.OK(t, err)
	cmd.Stderr = cmd.Stdout
	must.OK(t, cmd.Start())
	printed := bufio.NewReader(pipe)
	line, _ := printed.ReadString('\n')
	page := regexp.MustCompile(`^Open (\S+) `).FindStringSubmatch(line)
	if page == nil {
		t.Fatal(line)
	}
	l.MustNavigate(page[1])
	l.enterPassword("alice")
	l.click("Allow")
	if rest, _ := io.ReadAll(printed); cmd.Wait() != nil || !strings.Contains(string(rest), "as alice@example.org") {
		t.Fatalf("chorale login: %s", rest)
	}
	want("single sign-on works", "get", "news/today")

	// Without its ID token, a command must use the refresh token.
	file := filepath.Join(home, "chorale/contexts/prod.login")
	saved, err := os.ReadFile(file)
	must.OK(t, err)
	forgetIDToken := func(content []byte) {
		must.OK(t, os.WriteFile(file, regexp.MustCompile(`"id_token":"[^"]*",`).ReplaceAll(content, nil), 0o600))
	}
	forgetIDToken(saved)
	want("single sign-on works", "get", "news/today")
	saved, err = os.ReadFile(file)
	must.OK(t, err)
	want("Logged out of context prod.\n<nil>", "logout")
	want("Run chorale login", "get", "news/today")
	forgetIDToken(saved)
	want("invalid_grant", "get", "news/today")
}
