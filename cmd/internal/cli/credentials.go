package cli

import (
	"cmp"
	"context"
	"time"

	"chorale/client"
	"chorale/internal/textfile"

	"github.com/spf13/cobra"
)

// This file turns the flags of a Connection into a client's credentials. The token comes from the first of these:
// --token, --token-file, or the login of the context. A client certificate turns the login off.
//
// A context here is a saved connection to a cluster, and its login has the JWTs from "chorale login". Nodes prefer a
// token to a certificate, so the login would override a certificate that the user has chosen.

func (n *Connection) addCredentialFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&n.TLS.CA, "tls-ca", "", "use TLS with this CA `file`, or \"system\" for the OS's CAs")
	f.StringVar(&n.TLS.Cert, "tls-cert", "", "`file` with the client's certificate")
	f.StringVar(&n.TLS.Key, "tls-key", "", "`file` with the private key of --tls-cert")
	f.StringVar(&n.Token, "token", "", "`secret` of a token ("+EnvName("token")+" is safer)")
	f.StringVar(&n.TokenFile, "token-file", "", "`file` with a token or a JWT; it is read for each call")
}

// DialOnly is like Dial, but the client uses exactly the given nodes. A client from Dial can also turn to other
// members, which is wrong for a call about one particular node.
func (n *Connection) DialOnly(addresses ...string) (*client.Client, error) {
	return n.dial(addresses, client.Options{Nodes: client.GivenOnly})
}

// DialPatiently is like DialOnly, for calls whose answers can take up to maxWait. It doesn't repeat them.
func (n *Connection) DialPatiently(address string, maxWait time.Duration) (*client.Client, error) {
	stallAfter := maxWait / 12 // a node that answers pings gets 12 times as long
	return n.dial([]string{address}, client.Options{Nodes: client.GivenOnly, StallAfter: stallAfter, GiveUpAfter: -1})
}

// DialWithoutRetries is like DialOnly, for a command that repeats its calls itself, within its own time limit.
func (n *Connection) DialWithoutRetries(addresses ...string) (*client.Client, error) {
	return n.dial(addresses, client.Options{Nodes: client.GivenOnly, GiveUpAfter: -1})
}

// electionWait is how long a call retries. It outlasts an election, but a person soon learns of a longer outage.
const electionWait = 5 * time.Second

// dial adds the credentials to o, and returns a client.
func (n *Connection) dial(addresses []string, o client.Options) (*client.Client, error) {
	o, err := n.WithCredentials(o)
	if err != nil {
		return nil, err
	}

	o.GiveUpAfter = cmp.Or(o.GiveUpAfter, electionWait)
	o.OnWait = n.reportWait
	o.CloseTimeout = -1 // the commands wait for their publishers themselves, unless the user has interrupted that
	c, err := client.Dial(addresses, o)
	if err != nil {
		return nil, &UsageError{err}
	}
	return c, nil
}

// reportWait says why a call waits, unless the command has its own OnWait for that call.
func (n *Connection) reportWait(w client.Wait) {
	if n.errs != nil && w.Err != nil && w.For >= NoticeAfter {
		Waiting(n.errs())(w)
	}
}

// WithCredentials returns o with the TLS configuration and the token that the flags and the context ask for.
func (n *Connection) WithCredentials(o client.Options) (client.Options, error) {
	if err := n.matchContext(); err != nil {
		return o, err
	}

	var err error
	o.Token = textfile.Value(n.Token) // the value may be the contents of a file
	switch {
	case o.Token == "" && n.Token != "":
		return o, Usagef("--token is blank: give the token's secret")
	case (n.TLS.Cert == "") != (n.TLS.Key == ""):
		return o, Usagef("--tls-cert and --tls-key work only together: set both")
	case n.TLS.CA != "":
		o.TLS, err = n.TLS.ClientConfig()
	case n.TLS.Cert != "":
		return o, Usagef("--tls-cert needs --tls-ca: name the file with the cluster's CA, or \"system\"")
	}
	if err != nil {
		return o, &UsageError{err}
	}

	if o.Token == "" {
		o.TokenSource, err = n.tokenSource()
	}
	return o, err
}

// tokenSource returns the source for a command without --token, or nil. It fails at once if the source doesn't work.
func (n *Connection) tokenSource() (client.TokenSource, error) {
	if n.TokenFile != "" {
		source := client.TokenFile(n.TokenFile)
		if _, err := source(context.Background()); err != nil {
			return nil, Usagef("--token-file: %w", err)
		}
		return source, nil
	}

	name := n.context.name
	if n.TLS.Cert != "" || name == "" || name == NoContext {
		return nil, nil
	}
	contexts, err := UserContexts()
	if err != nil {
		return nil, err
	}
	if login, err := contexts.Login(name); err != nil || login == nil {
		return nil, err
	}

	source := contexts.LoginSource(name)
	_, err = source(context.Background())
	return source, err
}
