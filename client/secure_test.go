package client

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/must"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

// The fake nodes require TLS and a token, as the nodes in production do.

const fakeSecret = "secret"

// fakeCertificate is for the name "node", and has signed itself. It is also valid in virtual time.
var fakeCertificate = sync.OnceValues(func() (tls.Certificate, *x509.CertPool) {
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		DNSNames:              []string{"node"},
		NotAfter:              time.Now().AddDate(100, 0, 0),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	der := must.Get(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))

	pool := x509.NewCertPool()
	pool.AddCert(must.Get(x509.ParseCertificate(der)))
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, pool
})

// secured adds the credentials for the fake nodes, unless the options have their own.
func secured(o Options) Options {
	if o.TLS == nil {
		_, pool := fakeCertificate()
		o.TLS = &tls.Config{RootCAs: pool, ServerName: "node"}
		o.TLS.CurvePreferences = []tls.CurveID{tls.X25519} // cheaper than the default, for the crowds
	}
	if o.Token == "" && o.TokenSource == nil {
		o.Token = fakeSecret
	}
	return o
}

// secureServer returns the options with which a server requires the credentials of secured.
func secureServer() []grpc.ServerOption {
	certificate, _ := fakeCertificate()
	return []grpc.ServerOption{
		grpc.Creds(credentials.NewServerTLSFromCert(&certificate)),
		grpc.ConnectionTimeout(time.Hour), // a real node's limit begins only after the queue that queuedConn imitates
		grpc.ChainUnaryInterceptor(func(
			ctx context.Context, q any, call *grpc.UnaryServerInfo, serve grpc.UnaryHandler,
		) (any, error) {
			if err := authenticate(ctx, call.FullMethod); err != nil {
				return nil, err
			}
			return serve(ctx, q)
		}),
		grpc.ChainStreamInterceptor(func(
			server any, s grpc.ServerStream, call *grpc.StreamServerInfo, serve grpc.StreamHandler,
		) error {
			if err := authenticate(s.Context(), call.FullMethod); err != nil {
				return err
			}
			return serve(server, s)
		}),
	}
}

// authenticate wants the token exactly once, except in a ping.
func authenticate(ctx context.Context, method string) error {
	tokens := metadata.ValueFromIncomingContext(ctx, api.AuthorizationKey)
	if method == health.Health_Check_FullMethodName || slices.Equal(tokens, []string{"Bearer " + fakeSecret}) {
		return nil
	}
	return api.Error(codes.Unauthenticated, "UNAUTHENTICATED", "the token is unknown", nil)
}
