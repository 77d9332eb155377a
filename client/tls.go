package client

import (
	"context"
	"crypto/tls"
	"net"
	"regexp"
	"strings"

	"chorale/api"
	"chorale/internal/certs"

	"google.golang.org/grpc/credentials"
)

// SystemRoots is a value of TLSFiles.CA that makes the client trust the CAs of the operating system.
const SystemRoots = "system"

// TLSFiles are the paths of a client's PEM files.
type TLSFiles struct {
	// CA has one or more trusted CAs. It can also be SystemRoots.
	CA string
	// Cert and Key are only needed for a client certificate. Cert has the certificate, followed by any intermediate CAs.
	Cert, Key string
}

// Config loads the files, and returns a value for Options.TLS. The client reads Cert and Key again for each connection,
// so you can renew them while it runs.
func (f TLSFiles) Config() (*tls.Config, error) {
	config, err := certs.Files{CA: f.CA, Cert: f.Cert, Key: f.Key}.ClientConfig()
	if err != nil {
		return nil, invalid{err}
	}
	return config, nil
}

// bufferedTLS runs gRPC's TLS on an api.Socket, which replaces the read buffer of gRPC.
// The socket buffers below TLS in both directions. Without it, each TLS record of 16 KiB would cost a system call.
type bufferedTLS struct {
	credentials.TransportCredentials
}

func (b bufferedTLS) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	socket := api.NewSocket(raw)
	conn, info, err := b.TransportCredentials.ClientHandshake(ctx, authority, socket)
	if err != nil {
		return nil, nil, err
	}
	return socket.Coalesce(conn), info, nil
}

func (b bufferedTLS) Clone() credentials.TransportCredentials {
	return bufferedTLS{b.TransportCredentials.Clone()}
}

// tlsProblems maps the errors of failed handshakes to advice. It uses patterns, because gRPC reports these errors only
// as text. The first match wins.
var tlsProblems = []struct {
	pattern *regexp.Regexp
	text    string
}{
	{
		regexp.MustCompile(`server preface: .*frame too large$`),
		"the node seems to require TLS: connect with the CA of the cluster",
	},
	{
		regexp.MustCompile(`does not look like a TLS handshake`),
		"the node doesn't use TLS: connect without it, or give the node a certificate",
	},
	{
		regexp.MustCompile(`signed by unknown authority`),
		"an unknown CA signed the node's certificate: connect with the CA of the cluster",
	},
	{regexp.MustCompile(`x509: ((certificate is (not )?valid for|cannot validate certificate for).*)`),
		"the node's certificate is for another host ($1): use an address that it names, or add this host to it"},
	{
		regexp.MustCompile(`x509: certificate (has expired.*)`),
		"the node's certificate $1: renew it, or correct this machine's clock",
	},
	{
		regexp.MustCompile(`remote error: tls: expired certificate`),
		"the client's certificate has expired or is not yet valid: renew it, or correct the node's clock",
	},
	{regexp.MustCompile(`remote error: tls: ((unknown|bad|unsupported) certificate.*)`),
		"the node refused the client's certificate ($1): use one that a CA in the node's --tls-client-ca has signed " +
			"for client authentication"},
}

// explainTLS returns the cause and the remedy for a failure to connect, or "" if the TLS settings aren't the cause.
func explainTLS(failure string) string {
	failure = strings.TrimSuffix(failure, `"`)
	for _, p := range tlsProblems {
		if match := p.pattern.FindStringSubmatchIndex(failure); match != nil {
			return string(p.pattern.ExpandString(nil, p.text, failure, match))
		}
	}
	return ""
}
