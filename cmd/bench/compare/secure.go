package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"chorale/client"
	"chorale/internal/certs"
	"chorale/jepsen/procs"
)

// This file sets up Chorale and PostgreSQL as in production: the clients use TLS, and have a secret whose rights
// the server must check. That is a token for one subtree in Chorale, and a password for one table in PostgreSQL.

// withTLS precedes the results of that set-up.
const withTLS = "TLS, "

// securable is a system that has that set-up.
type securable interface {
	// SetSecure turns TLS and authentication on or off, from the next start.
	SetSecure(on bool)
}

// security implements securable.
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

// The role with which the clients of a secure PostgreSQL log in. The benchmark administers the server as postgres.
const (
	appRole     = "app"
	appPassword = "only-for-the-benchmark"
	appHBA      = "host all postgres 127.0.0.1/32 trust\nhostssl all " + appRole + " 127.0.0.1/32 scram-sha-256\n"
)

// securePostgres writes a certificate and the rules for logging in. It returns the settings of the server that use
// them, and the URL for clients, which verify the certificate.
func securePostgres(dir, address string) (settings []string, url string, err error) {
	const validFor = 24 * time.Hour
	ca, err := certs.NewCA(validFor)
	if err != nil {
		return nil, "", err
	}
	pair, err := ca.Node("postgres", validFor)

	path := func(name string) string { return filepath.Join(dir, name) }
	for name, content := range map[string][]byte{
		"ca.crt": ca.Cert, "server.crt": pair.Cert, "server.key": pair.Key, "hba.conf": []byte(appHBA),
	} {
		err = errors.Join(err, os.WriteFile(path(name), content, 0o600), giveToPostgres(path(name)))
	}

	settings = []string{
		"ssl=on", "ssl_cert_file=" + path("server.crt"), "ssl_key_file=" + path("server.key"),
		"hba_file=" + path("hba.conf"),
	}
	url = fmt.Sprintf("postgres://%s:%s@%s/postgres?sslmode=verify-full&sslrootcert=%s",
		appRole, appPassword, address, path("ca.crt"))
	return settings, url, err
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
		"exception when duplicate_object then null; end $$; grant select, insert on m to %[1]s", appRole, appPassword))
	if err != nil {
		return err
	}

	_ = (<-p.pool).Close(ctx)
	p.url = url
	return p.growPool(ctx)
}
