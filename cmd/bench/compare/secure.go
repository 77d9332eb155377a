package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"chorale/client"
	"chorale/internal/certs"
	"chorale/jepsen/procs"

	"github.com/nats-io/nats.go"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// This file sets up the servers as in production: the clients use TLS, and have a secret that the server must check.
// That is a token for one subtree in Chorale, a token in NATS, and a password in PostgreSQL and Kafka.

// withTLS precedes the results of that set-up.
const withTLS = "TLS, "

// security turns that set-up on or off, from a server's next start.
type security struct{ secure bool }

func (s *security) SetSecure(on bool) { s.secure = on }

// dialWithToken is like procs.Dial, but the client has a token instead of the node's certificate, which has all rights.
// Without a token, it is procs.Dial.
func dialWithToken(c *procs.Cluster, n *procs.Node, token string) (*client.Client, error) {
	if token == "" {
		return procs.Dial(n)
	}
	config, err := certs.Files{CA: c.Certs.Files(n.Name).CA}.ClientConfig()
	if err != nil {
		return nil, err
	}
	return client.Dial([]string{n.API}, client.Options{TLS: config, Token: token, Nodes: client.GivenOnly})
}

// The role with which the clients of a secure peer log in. The benchmark administers PostgreSQL as postgres.
const (
	appRole     = "app"
	appPassword = "only-for-the-benchmark"
	appHBA      = "host all postgres 127.0.0.1/32 trust\nhost all " + appRole + " 127.0.0.1/32 scram-sha-256\n"
)

// writeCertificate creates ca.crt, server.crt and server.key in a directory.
func writeCertificate(dir string) (certs.Pair, error) {
	const validFor = 24 * time.Hour
	ca, err := certs.NewCA(validFor)
	if err != nil {
		return certs.Pair{}, err
	}
	pair, err := ca.Node("server", validFor)

	for name, content := range map[string][]byte{"ca.crt": ca.Cert, "server.crt": pair.Cert, "server.key": pair.Key} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	return pair, err
}

// secureKafka writes a certificate. It returns the settings of the broker that use it, and the options for clients.
func secureKafka(dir string) (settings []string, login []kgo.Opt, err error) {
	pair, err := writeCertificate(dir)
	if err != nil {
		return nil, nil, err
	}
	keyStore, ca := filepath.Join(dir, "server.pem"), filepath.Join(dir, "ca.crt")
	if err := os.WriteFile(keyStore, slices.Concat(pair.Key, pair.Cert), 0o600); err != nil {
		return nil, nil, err
	}

	settings = []string{
		// Package kafkabroker calls the listener for clients PLAINTEXT, but that is only its name.
		"listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT", "inter.broker.listener.name=PLAINTEXT",
		"ssl.keystore.type=PEM", "ssl.keystore.location=" + keyStore,
		"ssl.truststore.type=PEM", "ssl.truststore.location=" + ca,
		"ssl.cipher.suites=TLS_AES_128_GCM_SHA256", // as in Chorale; Java would choose a slower one
		"sasl.enabled.mechanisms=PLAIN", "sasl.mechanism.inter.broker.protocol=PLAIN",
		"listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule " +
			fmt.Sprintf("required username=%[1]q password=%[2]q user_%[1]s=%[2]q;", appRole, appPassword),
	}

	roots := x509.NewCertPool()
	text, err := os.ReadFile(ca)
	roots.AppendCertsFromPEM(text)
	login = []kgo.Opt{
		kgo.DialTLSConfig(&tls.Config{RootCAs: roots}),
		kgo.SASL(plain.Auth{User: appRole, Pass: appPassword}.AsMechanism()),
	}
	return settings, login, err
}

// secureNATS writes a certificate. It returns the settings that use it, for the server's clients and for its routes to
// other servers, and the options for clients.
func secureNATS(dir string) (forClients, forRoutes string, login []nats.Option, err error) {
	_, err = writeCertificate(dir)
	ca := filepath.Join(dir, "ca.crt")
	forRoutes = fmt.Sprintf("tls { cert_file: %q, key_file: %q, ca_file: %q }\n",
		filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key"), ca)
	forClients = forRoutes + fmt.Sprintf("authorization { token: %q }\n", appPassword)
	return forClients, forRoutes, []nats.Option{nats.RootCAs(ca), nats.Token(appPassword)}, err
}

// securePostgres writes a certificate and the rules for logging in. It returns the settings that use them.
func securePostgres(dir string) (settings []string, err error) {
	path := func(name string) string { return filepath.Join(dir, name) }
	_, err = writeCertificate(dir)
	err = errors.Join(err, os.WriteFile(path("hba.conf"), []byte(appHBA), 0o600))
	for _, name := range []string{"server.crt", "server.key", "hba.conf"} {
		err = errors.Join(err, giveToPostgres(path(name)))
	}

	return []string{
		"ssl=on", "ssl_cert_file=" + path("server.crt"), "ssl_key_file=" + path("server.key"),
		"hba_file=" + path("hba.conf"),
	}, err
}

// appURL is for the clients of a secure server, or of its pooler. They insist on TLS, and verify the certificate.
func (p *postgres) appURL(address string) string {
	return fmt.Sprintf("postgres://%s:%s@%s/postgres?sslmode=verify-full&sslrootcert=%s",
		appRole, appPassword, address, filepath.Join(p.server.Dir, "ca.crt"))
}

// restartSecurely must be called after the tables exist, because the role of the clients can't create any.
func (p *postgres) restartSecurely(ctx context.Context, dir string) error {
	p.Stop()
	p.SetSecure(true)
	return p.Start(ctx, dir)
}

// giveToPostgres makes a file that root has created the property of the user that runs the server.
func giveToPostgres(path string) error {
	if os.Getuid() != 0 {
		return nil
	}
	return exec.Command("chown", "postgres", path).Run()
}

// switchToAppRole replaces the first connection of the pool, so that all connections use url.
func (p *postgres) switchToAppRole(ctx context.Context, url string) error {
	err := p.exec(ctx, fmt.Sprintf("do $$ begin create role %s login password '%s'; "+
		"exception when duplicate_object then null; end $$; "+
		"grant select, insert on all tables in schema public to %[1]s", appRole, appPassword))
	if err != nil {
		return err
	}

	_ = (<-p.pool).Close(ctx)
	p.url = url
	return p.growPool(ctx)
}
