package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"chorale/cmd/internal/kafka"
	"chorale/internal/certs"
	"chorale/internal/must"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Package kafka tests the import itself, and jepsen/kafka does so with a real broker.

func TestImportKafkaUsage(t *testing.T) {
	r := newImportRig(t)
	r.imports(nil, "^exit 2.*--kafka names the brokers.*--topic", "--kafka=shop/{key}")
	r.imports(nil, "^exit 2.*--kafka names the brokers", "--kafka=", "--topic=a")
	r.imports(nil, "^exit 2.*--follow only applies", "--follow")
	r.imports(nil, "^exit 2.*one at a time", "second.csv")

	for flag, want := range map[string]string{
		"a,b":                    "separate several names with spaces",
		"--topic=a/{id}":         "unknown placeholder",
		"--name=again":           "choose new --checkpoints",
		"--checkpoints=a/*":      "--checkpoints: ",
		"--kafka-user=ann":       "--kafka-sasl must be one of",
		"--kafka-sasl=plain":     "add --kafka-user",
		"--kafka-tls-ca=missing": "read the CA file",
	} {
		r.imports(nil, "^exit 2.*"+want, "--kafka=127.0.0.1:1", "--topic=a", flag)
	}
}

func TestImportKafkaWithTLSAndSASL(t *testing.T) {
	r := newImportRig(t)
	file := func(name string, content []byte) string {
		path := filepath.Join(t.TempDir(), name)
		must.OK(t, os.WriteFile(path, content, 0o600))
		return path
	}

	ca := must.Get(certs.NewCA(time.Hour))
	server, user := must.Get(ca.Node("broker", time.Hour)), must.Get(ca.Client("ann", time.Hour))
	files := certs.Files{CA: file("ca", ca.Cert), Cert: file("cert", user.Cert), Key: file("key", user.Key)}
	config := &tls.Config{
		Certificates: []tls.Certificate{must.Get(tls.X509KeyPair(server.Cert, server.Key))},
		ClientAuth:   tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool(),
	}
	config.ClientCAs.AppendCertsFromPEM(ca.Cert)

	// The rig passes "-" as the first argument, which is a valid name in Kafka.
	brokers := kfake.MustCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "-"), kfake.TLS(config), kfake.EnableSASL(),
		kfake.Superuser("PLAIN", "ann", "secret"), kfake.Superuser("SCRAM-SHA-256", "ann", "secret"),
		kfake.Superuser("SCRAM-SHA-512", "ann", "secret"))
	defer brokers.Close()
	producer := must.Get(kafka.Connection{
		Brokers: brokers.ListenAddrs(), TLS: files, SASL: "plain", User: "ann", Password: "secret",
	}.Client(time.Minute))
	defer producer.Close()

	imports := func(want string, flags ...string) {
		t.Helper()
		r.imports(nil, want, append([]string{
			"--kafka", brokers.ListenAddrs()[0], "--topic=k", "--kafka-tls-ca", files.CA, "--kafka-tls-cert", files.Cert,
			"--kafka-tls-key", files.Key, "--kafka-user=ann", "--kafka-sasl=plain", "--kafka-password=secret",
		}, flags...)...)
	}
	for _, mechanism := range []string{"PLAIN", "scram-sha-256", "scram-sha-512"} {
		must.OK(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "-", Value: []byte(mechanism)}).FirstErr())
		imports(`^exit 0.*\b1 message stored`, "--kafka-sasl", mechanism)
	}
	r.wantPayloads("k", "PLAIN scram-sha-256 scram-sha-512")

	imports("^exit 0.*no new records",
		"--kafka-password=wrong", "--kafka-password-file", file("password", []byte("secret\r\n")))
	imports("^exit 1.*flags for TLS and SASL", "--kafka-password=wrong")
	imports("^exit 1.*unknown authority", "--kafka-tls-ca", file("other", must.Get(certs.NewCA(time.Hour)).Cert))
}
