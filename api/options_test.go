package api

import (
	"net"
	"os"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
)

// A proxy is set before the first connection: Go reads these variables only once.
func init() {
	for _, name := range []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "ALL_PROXY"} {
		os.Setenv(name, "http://127.0.0.1:9")
	}
}

// TestNoProxy: the environment doesn't change how nodes are reached. Go never uses a proxy for
// "localhost" or a loopback address, but does for LOCALHOST.
func TestNoProxy(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	grpc_health_v1.RegisterHealthServer(s, health.NewServer())
	go s.Serve(l)
	defer s.Stop()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	for _, target := range []string{"passthrough:///LOCALHOST:" + port, "LOCALHOST:" + port} {
		conn, err := grpc.NewClient(target,
			append(DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := grpc_health_v1.NewHealthClient(conn).Check(t.Context(),
			&grpc_health_v1.HealthCheckRequest{}); err != nil {
			t.Errorf("%s: %v", target, err)
		}
	}
}
