package client

import (
	"context"
	"crypto/tls"
	"errors"
	"testing"

	"chorale/api"
	"chorale/internal/must"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
)

// token is a bearer token.
type token string

func (t token) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(t)}, nil
}

func (token) RequireTransportSecurity() bool { return true }

func TestCredentialsReachTheNode(t *testing.T) {
	certificate, pool := fakeCertificate()
	c := newCluster(t, 1)
	n := c.nodes[0]
	n.stop()
	n.options = []grpc.ServerOption{
		grpc.Creds(credentials.NewTLS(&tls.Config{
			Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: pool,
		})),
	}
	n.start()
	mutual := &tls.Config{RootCAs: pool, ServerName: "node", Certificates: []tls.Certificate{certificate}}
	with := func(c *tls.Config, secret string) Options {
		o := Options{DialOptions: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(c))}}
		if secret != "" {
			o.DialOptions = append(o.DialOptions, grpc.WithPerRPCCredentials(token(secret)))
		}
		return o
	}
	for name, test := range map[string]struct {
		o    Options
		want error
	}{
		"all":            {with(mutual, "secret"), nil},
		"wrong token":    {with(mutual, "guess"), ErrDenied},
		"no token":       {with(mutual, ""), ErrDenied},
		"no certificate": {with(&tls.Config{RootCAs: pool, ServerName: "node"}, "secret"), ErrUnavailable},
		"unknown node":   {with(&tls.Config{ServerName: "node"}, "secret"), ErrUnavailable},
		"plain text":     {Options{}, ErrUnavailable},
	} {
		test.o.ConnectTimeout = defaultConnectTimeout
		if _, err := statusOf(c.dialAsIs(t, test.o), ""); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
	}
	if _, err := Dial([]string{"node"}, Options{
		DialOptions: []grpc.DialOption{grpc.WithPerRPCCredentials(token("secret"))},
	}); !errors.Is(err, ErrInvalid) {
		t.Errorf("a token over plain text: %v", err)
	}
}

// TestTokenIsSentOnce, whichever tokens the caller's context has. The fake node refuses a call with two.
func TestTokenIsSentOnce(t *testing.T) {
	stub := api.NewStreamClient(filled(t, 1, 1).dial(t, Options{}).Conn())

	for _, inherited := range []string{fakeSecret, "that of another cluster"} {
		ctx := metadata.AppendToOutgoingContext(t.Context(), api.AuthorizationKey, "Bearer "+inherited)
		_, err := stub.GetStatus(ctx, &api.GetStatusRequest{})
		must.OK(t, err)

		_, err = must.Get(stub.ListTopics(ctx, &api.ListTopicsRequest{})).Recv()
		must.OK(t, err)
	}
}
