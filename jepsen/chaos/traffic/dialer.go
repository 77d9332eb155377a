package traffic

import (
	"context"
	"crypto/tls"
	"fmt"
	"time"

	"chorale/client"
	"chorale/internal/certs"
	"chorale/jepsen/procs"
)

// Dialer has the credentials for a cluster. The zero value suits nodes without TLS.
type Dialer struct {
	TLS         *tls.Config
	CA          string // the file that TLS trusts, for clients in other processes
	Token       string
	TokenSource client.TokenSource // counts if Token is ""
	// FindsNodes lets a client with several addresses use all members. One with a single address checks that node.
	FindsNodes bool
}

// NewDialer returns a dialer with a token that trusts the CA in a file. If ca is "", it doesn't use TLS.
func NewDialer(ca, token string) (d Dialer, err error) {
	d = Dialer{CA: ca, Token: token}
	if ca != "" {
		d.TLS, err = client.TLSFiles{CA: ca}.Config()
	}
	return d, err
}

// DialerFor returns a dialer for a running cluster. If the cluster requires TLS, it creates a token with all rights.
func DialerFor(ctx context.Context, c *procs.Cluster) (Dialer, error) {
	if c.Certs == "" {
		return Dialer{}, nil
	}

	_, token, err := c.CreateToken(ctx, "**")
	if err != nil {
		return Dialer{}, fmt.Errorf("create a token: %w", err)
	}
	return NewDialer(c.Certs.Files(certs.CAName).CA, token)
}

// Env returns the variables that give the CA and the token to the command chorale. It is empty without a CA.
func (d Dialer) Env() []string {
	if d.CA == "" {
		return nil
	}
	return []string{"CHORALE_TLS_CA=" + d.CA, "CHORALE_TOKEN=" + d.Token}
}

// Dial returns a client for the nodes with the given API addresses. Its publishers and subscriptions wait
// as long as it takes, but a single call tries each node once.
func (d Dialer) Dial(addresses ...string) (*client.Client, error) { return d.dial(addresses, -1) }

func (d Dialer) dial(addresses []string, giveUpAfter time.Duration) (*client.Client, error) {
	o := client.Options{TLS: d.TLS, Token: d.Token, ConnectTimeout: -1, GiveUpAfter: giveUpAfter}
	o.TokenSource = d.TokenSource
	o.OnWait = func(client.Wait) {} // faults cause waits
	o.CloseTimeout = -1             // closing a client stands for a crash
	if !d.FindsNodes || len(addresses) == 1 {
		o.Nodes = client.GivenOnly
	}
	return client.Dial(addresses, o)
}
