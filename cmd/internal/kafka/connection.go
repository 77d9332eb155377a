package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"chorale/internal/certs"
	"chorale/internal/textfile"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/aws"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// Mechanisms are the values of Connection.SASL.
var Mechanisms = []string{"plain", "scram-sha-256", "scram-sha-512", "oauthbearer", "aws-msk-iam"}

// Connection says how to reach Kafka.
type Connection struct {
	Brokers []string    // some of the cluster's brokers, as host:port
	TLS     certs.Files // the zero value means no TLS

	SASL           string // one of Mechanisms, or ""
	User, Password string // for oauthbearer, the password is the token
	PasswordFile   string // replaces Password; it is read for each connection, so a token can be renewed
}

// Client returns a client for the brokers. A request fails if its broker sends nothing for the duration of silence.
// The client doesn't connect yet, so an error means that c is invalid.
func (c Connection) Client(silence time.Duration) (*kgo.Client, error) {
	dial, err := c.dialer(silence)
	if err != nil {
		return nil, err
	}

	// The import repeats a failed request itself, because it must tell the user why it waits.
	options := []kgo.Opt{
		kgo.SeedBrokers(c.Brokers...), kgo.ClientID("chorale-import"), kgo.DisableClientMetrics(),
		kgo.RequestRetries(2), kgo.MetadataMinAge(100 * time.Millisecond),
		kgo.Dialer(dial), kgo.RequestTimeoutOverhead(15 * time.Minute), // the most that franz-go allows
	}

	if c.SASL != "" || c.User != "" || c.Password != "" || c.PasswordFile != "" {
		mechanism, err := c.mechanism()
		if err != nil {
			return nil, err
		}
		options = append(options, kgo.SASL(mechanism))
	}
	return kgo.NewClient(options...)
}

func (c Connection) dialer(silence time.Duration) (func(context.Context, string, string) (net.Conn, error), error) {
	tcp := &net.Dialer{Timeout: silence}
	dial := tcp.DialContext
	if c.TLS != (certs.Files{}) {
		c.TLS.CA = cmp.Or(c.TLS.CA, certs.SystemRoots)
		config, err := c.TLS.ClientConfig()
		if err != nil {
			return nil, err
		}
		dial = (&tls.Dialer{NetDialer: tcp, Config: config}).DialContext
	}

	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return patientConn{conn, silence}, nil
	}, nil
}

// patientConn limits the time for each read. The limit of franz-go is for a whole response, which a slow link would
// exceed each time that it is asked for a large batch.
type patientConn struct {
	net.Conn
	silence time.Duration
}

// Read uses a timer, because a new deadline would undo the one with which franz-go cancels a request.
func (c patientConn) Read(data []byte) (int, error) {
	timer := time.AfterFunc(c.silence, func() { _ = c.SetReadDeadline(time.Now()) })
	defer timer.Stop()
	return c.Conn.Read(data)
}

func (c Connection) mechanism() (sasl.Mechanism, error) {
	scramAuth := func(context.Context) (scram.Auth, error) {
		user, password, err := c.login()
		return scram.Auth{User: user, Pass: password}, err
	}
	_, _, badLogin := c.login()

	switch strings.ToLower(c.SASL) {
	case "plain":
		return plain.Plain(func(context.Context) (plain.Auth, error) {
			user, password, err := c.login()
			return plain.Auth{User: user, Pass: password}, err
		}), badLogin

	case "scram-sha-256":
		return scram.Sha256(scramAuth), badLogin

	case "scram-sha-512":
		return scram.Sha512(scramAuth), badLogin

	case "oauthbearer":
		_, err := c.password()
		return oauth.Oauth(func(context.Context) (oauth.Auth, error) {
			token, err := c.password()
			return oauth.Auth{Token: token}, err
		}), err

	case "aws-msk-iam":
		auth := aws.Auth{
			AccessKey: os.Getenv("AWS_ACCESS_KEY_ID"), SecretKey: os.Getenv("AWS_SECRET_ACCESS_KEY"),
			SessionToken: os.Getenv("AWS_SESSION_TOKEN"),
		}
		if auth.AccessKey == "" || auth.SecretKey == "" {
			return nil, errors.New("aws-msk-iam needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
		}
		return auth.AsManagedStreamingIAMMechanism(), nil
	}
	return nil, fmt.Errorf("--kafka-sasl must be one of %s", strings.Join(Mechanisms, ", "))
}

func (c Connection) login() (user, password string, err error) {
	if c.User == "" {
		return "", "", errors.New("SASL needs a user: add --kafka-user")
	}
	password, err = c.password()
	return c.User, password, err
}

func (c Connection) password() (string, error) {
	if c.PasswordFile != "" {
		text, err := textfile.Read(c.PasswordFile, textfile.TokenBytes)
		if err != nil {
			return "", fmt.Errorf("--kafka-password-file: %w", err)
		}
		c.Password = strings.TrimRight(text, "\r\n")
	}
	if c.Password == "" {
		return "", errors.New("SASL needs a password: set CHORALE_KAFKA_PASSWORD, or name a file with --kafka-password-file")
	}
	return c.Password, nil
}
