package cli

import (
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/node/service/openid/openidtest"

	"github.com/spf13/cobra"
)

// loggedIn returns the context prod with a login whose ID token has this much time left.
func loggedIn(t *testing.T, left time.Duration) (Contexts, *openidtest.Provider) {
	c, issuer := emptyContexts(t), openidtest.Start(t)
	must.OK(t, c.Save("prod", parsed(t, "--addr=localhost:1").Flags()))
	_, refresh := issuer.Approve("", nil)
	must.OK(t, c.SaveLogin(t.Context(), "prod", &Login{
		Issuer: issuer.Config.Issuer, ClientID: openidtest.ClientID, CAFile: issuer.Config.CAFile,
		IDToken: issuer.Sign(openidtest.Claims{"exp": time.Now().Add(left).Unix()}), RefreshToken: refresh,
	}))
	return c, issuer
}

// TestLoginIsRenewedOnce relies on the provider, which accepts each refresh token once.
func TestLoginIsRenewedOnce(t *testing.T) {
	c, issuer := loggedIn(t, -time.Minute)
	issuer.Down.Store(true)
	if _, err := c.LoginSource("prod")(t.Context()); err == nil || !strings.Contains(err.Error(), "503") {
		t.Errorf("while the provider is down: got %v", err)
	}
	issuer.Down.Store(false)
	var commands sync.WaitGroup
	for range 8 {
		commands.Go(func() {
			jwt, err := c.LoginSource("prod")(t.Context())
			if left := (&Login{IDToken: jwt}).left(); err != nil || left < renewEarly {
				t.Errorf("got %v, and a JWT with %v left", err, left)
			}
		})
	}
	commands.Wait()
	if info, err := os.Stat(c.loginFile("prod")); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v", info, err)
	}
}

func TestRefreshWithoutIDToken(t *testing.T) {
	c, issuer := loggedIn(t, -time.Minute)
	renewWith := func(accessToken string) (string, error) {
		issuer.Edit.Store(new(func(answer openidtest.Claims) {
			delete(answer, "id_token")
			answer["access_token"] = accessToken
		}))
		return c.LoginSource("prod")(t.Context())
	}

	// These attempts must keep the new refresh token, because the provider accepts each only once.
	for _, useless := range []string{"opaque", issuer.Sign(openidtest.Claims{"sub": "somebody else"})} {
		if _, err := renewWith(useless); err == nil || !strings.Contains(err.Error(), "has no ID token") {
			t.Errorf("got %v", err)
		}
	}

	jwt := issuer.Sign(nil)
	must.Equal(t, must.Get(renewWith(jwt)), jwt)
}

func TestWhichTokenCounts(t *testing.T) {
	c, _ := loggedIn(t, time.Hour)
	must.OK(t, c.Use("prod"))
	login, err := c.Login("prod")
	must.OK(t, err)
	t.Chdir(t.TempDir())
	must.OK(t, os.WriteFile("file", []byte("F\n"), 0o600))
	token := func(env string, args ...string) string {
		for _, flag := range []string{"addr", "context", "config", "token-file", "tls-cert"} {
			t.Setenv(EnvName(flag), "")
		}
		t.Setenv(EnvName("token"), env)
		var n Connection
		var cmd cobra.Command
		cmd.Flags().String("config", "", "")
		n.AddFlags(&cmd)
		must.OK(t, cmd.ParseFlags(args))
		must.OK(t, Apply(&cmd))
		source, err := n.tokenSource()
		must.OK(t, err)
		if n.Token != "" || source == nil {
			return n.Token
		}
		got, err := source(t.Context())
		must.OK(t, err)
		return got
	}
	for i, test := range []struct{ got, want string }{
		{token(""), login.IDToken},
		{token("E"), "E"},
		{token("E", "--token-file=file"), "F"},
		{token("", "--tls-cert=file"), ""},
		{token("", "--addr=localhost:2"), ""},
	} {
		if test.got != test.want {
			t.Errorf("%d: got %q, want %q", i, test.got, test.want)
		}
	}
	must.OK(t, c.Save("prod", parsed(t, "--addr=other:1").Flags()))
	if got := token(""); got != "" {
		t.Error("another cluster gets the login of a replaced context")
	}
}
