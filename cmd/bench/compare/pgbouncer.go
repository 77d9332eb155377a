package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"chorale/jepsen/procs"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"
)

// pgBouncer is PostgreSQL behind a connection pooler, for crowds that must connect. The pooler hasn't been restarted
// with its clients, so its connections to the server are open, and have prepared and planned the queries.
//
// A pooler has one thread, so there is one for each core, and all listen on the same port. They run beside the server,
// and reach it without TLS.
type pgBouncer struct {
	*postgres
	poolers []*exec.Cmd
	address string
}

const poolerSettings = `[databases]
postgres = host=%[1]s port=%[2]d
[pgbouncer]
listen_addr = %[3]s
listen_port = %[4]s
listen_backlog = 4096
so_reuseport = 1
unix_socket_dir =
pool_mode = transaction
default_pool_size = %[5]d
max_client_conn = 2000
max_prepared_statements = 200
auth_type = scram-sha-256
auth_file = pooler.users
client_tls_sslmode = require
client_tls_cert_file = server.crt
client_tls_key_file = server.key
server_tls_sslmode = disable
log_connections = 0
log_disconnections = 0
`

// pgBouncerVersion fails if the program on the PATH is missing, or too old to keep prepared queries.
func pgBouncerVersion() (version string, err error) {
	const advice = "put PgBouncer 1.21 or later on the PATH, or remove pgbouncer from -systems"
	out, err := output(exec.Command("pgbouncer", "--version"))
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, advice)
	}

	var major, minor int
	version, _, _ = strings.Cut(strings.TrimPrefix(out, "PgBouncer "), "\n")
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil || major == 1 && minor < 21 {
		return "", fmt.Errorf("the version %s of PgBouncer can't keep prepared queries: %s", version, advice)
	}
	return version, nil
}

// Start works only after SetSecure, because the poolers use the server's certificate.
func (b *pgBouncer) Start(ctx context.Context, dir string) error {
	if err := b.postgres.Start(ctx, dir); err != nil {
		return err
	}
	if err := b.configure(ctx, dir); err != nil {
		return err
	}

	for range runtime.NumCPU() {
		pooler := postgresCommand(dir, "pgbouncer", "--quiet", "pooler.ini")
		if err := pooler.Start(); err != nil {
			return err
		}
		b.poolers = append(b.poolers, pooler)
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := b.fillPools(ctx); err != nil {
		return err
	}
	return b.fillPools(ctx) // the first clients may all have gone to the pooler that listened first
}

// configure gives the poolers the server's own hash of the password. So they needn't compute one for a login.
func (b *pgBouncer) configure(ctx context.Context, dir string) error {
	admin, err := pgconn.Connect(ctx, b.adminURL)
	if err != nil {
		return err
	}
	defer admin.Close(ctx)
	results, err := admin.Exec(ctx, "select rolpassword from pg_authid where rolname = '"+appRole+"'").ReadAll()
	if err != nil {
		return err
	}
	users := fmt.Appendf(nil, "%q %q\n", appRole, results[0].Rows[0][0])

	addresses, err := procs.FreePorts(1)
	if err != nil {
		return err
	}
	b.address = addresses[0]
	host, port, _ := net.SplitHostPort(b.address)
	server := admin.Conn().RemoteAddr().(*net.TCPAddr)
	settings := fmt.Appendf(nil, poolerSettings, server.IP, server.Port, host, port, max(1, poolSize/runtime.NumCPU()))

	return errors.Join(
		os.WriteFile(filepath.Join(dir, "pooler.users"), users, 0o644),
		os.WriteFile(filepath.Join(dir, "pooler.ini"), settings, 0o644),
	)
}

// fillPools keeps more clients busy than the pools have room for, so that each connection to the server gets used.
func (b *pgBouncer) fillPools(ctx context.Context) error {
	var clients errgroup.Group
	for range 3 * poolSize {
		clients.Go(func() error {
			var conn *pgconn.PgConn
			err := await(ctx, func(context.Context) (err error) { // the poolers may not listen yet
				conn, err = pgconn.Connect(ctx, b.appURL(b.address))
				return err
			})
			if err != nil {
				return err
			}
			defer conn.Close(ctx)

			return errors.Join(
				conn.Exec(ctx, "begin").Close(), // a transaction keeps its connection to the server
				planRecoveries(ctx, conn),
				conn.Exec(ctx, "select pg_sleep(0.5); commit").Close(),
			)
		})
	}
	return clients.Wait()
}

func (b *pgBouncer) Client(_ context.Context, connecting bool) (reader, error) {
	if !connecting {
		return nil, errors.ErrUnsupported
	}
	return connectingReader(b.appURL(b.address))
}

func (b *pgBouncer) Stop() {
	for _, pooler := range b.poolers {
		_ = kill(pooler) // it may have exited already
	}
	b.poolers = nil
	b.postgres.Stop()
}
