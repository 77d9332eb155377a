package cli

import (
	"chorale/api"
	"chorale/client"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/local"
)

func (n *Connection) addCredentialFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&n.TLS.CA, "tls-ca", "", "use TLS and trust the CAs in this `file`, or \"system\"")
	f.StringVar(&n.TLS.Cert, "tls-cert", "", "`file` with the client's certificate")
	f.StringVar(&n.TLS.Key, "tls-key", "", "`file` with the private key of --tls-cert")
	f.StringVar(&n.Token, "token", "", "`secret` of a token ("+EnvName("token")+" is safer)")
}

// DialOnly is like Dial, but the client uses exactly the given nodes.
func (n *Connection) DialOnly(addresses ...string) (*client.Client, error) {
	return n.dial(addresses, client.Options{Fixed: true})
}

// dial adds the credentials to o, and returns a client.
func (n *Connection) dial(addresses []string, o client.Options) (c *client.Client, err error) {
	o.Token = n.Token
	switch {
	case (n.TLS.Cert == "") != (n.TLS.Key == ""):
		return nil, Usagef("--tls-cert and --tls-key work only together: set both")
	case n.TLS.CA != "":
		o.TLS, err = n.TLS.ClientConfig()
	case n.TLS.Cert != "":
		return nil, Usagef("--tls-cert needs --tls-ca: name the file with the cluster's CA, or \"system\"")
	case n.Token != "":
		for _, a := range addresses {
			if !api.Loopback(a) {
				return nil, Usagef("refusing to send the token to %s in plain text, because others could read it: set --tls-ca, or leave out the token", a)
			}
		}
		// The client may learn more addresses from the cluster. These credentials connect only to loopback addresses.
		o.DialOptions = append(o.DialOptions, grpc.WithTransportCredentials(local.NewCredentials()))
	}
	if err == nil {
		c, err = client.Dial(addresses, o)
	}
	if err != nil {
		return nil, &UsageError{err}
	}
	return c, nil
}
