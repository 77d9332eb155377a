// Package rpc implements the gRPC services, health checks and metrics of a node. It checks rights and quotas, turns requests
// into calls to the replica, and turns the replica's results and errors into responses.
package rpc

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	_ "net/http/pprof" // registers its handlers
	"sync"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/budget"
	"chorale/node/compression"
	"chorale/node/monitor/traces"
	"chorale/node/replica"
	"chorale/node/service/quota"
	"chorale/node/transport/handshake"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
)

// Options configure a Server.
type Options struct {
	Replica *replica.Replica
	// Forward makes a unary call to the leader, and decodes the response into answer.
	Forward func(ctx context.Context, leader raft.ServerID, method string, request, answer any) error
	// Self identifies this node, so that the server can refuse calls that are intended for another node.
	Self    handshake.Node
	Log     hclog.Logger
	Version string
	// Credentials tell the gRPC server which connections use TLS. They must return buffered connections. If the field is nil,
	// no connection uses TLS.
	Credentials credentials.TransportCredentials
	// Budget, if not nil, appears in the metrics. The listeners add connections to it.
	Budget *budget.Budget
	// Members returns the nodes of the cluster, as known from Raft's configuration and gossip.
	Members func() []*api.MemberStatus
	// Drain begins the shutdown of the node and returns at once.
	Drain func()
	// GossipAddress is the last host:port that a stopping node closes. "chorale drain" polls it to see if the node has stopped.
	GossipAddress string
	// NotReady returns why the node can't serve clients, or "".
	NotReady func() string
	// Unreached returns why the node can't call the leader, or "".
	Unreached func() string
	Pprof     bool
	// MaxRecoveries limits how many subscriptions can catch up at the same time. The limit only applies while messages are
	// being published. 0 means the number of processors minus one.
	MaxRecoveries int
	// FairShare slows down a busy team while other teams publish; see package share.
	FairShare bool
	// ElectionTimeout is Raft's election timeout.
	ElectionTimeout time.Duration
	// AllowAnonymous gives callers without credentials the rights of an operator.
	AllowAnonymous bool
	// Plaintext says that the node accepts connections without TLS. Callers without credentials then count as nodes.
	Plaintext bool
	// Traces is nil if tracing is off.
	Traces *traces.Exporter
}

// Server implements the services of a node.
type Server struct {
	Options
	metrics    *metrics
	grpc       *grpc.Server
	health     *health.Server
	recoveries *limiter
	meter      quota.Meter
	syncs      singleflight.Group // see syncPolicy
	watching   sync.Mutex         // guards watches
	watches    map[*access.Token]*tokenWatch
	console    consoleState
	// life ends when the node stops. Streams then end, and their clients go to other nodes.
	life context.Context
	end  context.CancelFunc
	// reading allows only one ReadState call at a time.
	reading *semaphore.Weighted
	// previewing allows only one preview of KeepLast at a time, because each can take hundreds of MiB on the leader.
	previewing *limiter
	// stopping is true while the node drains or checks whether it can drain. The mutex "draining" serializes calls of Drain.
	stopping atomic.Bool
	draining sync.Mutex
	api.UnimplementedStreamServer
	api.UnimplementedMessagesServer
	api.UnimplementedPeerServer
	api.UnimplementedAdminServer
}

// New returns a server. The caller must connect Server.GRPC and Server.HTTP to listeners.
func New(o Options) *Server {
	s := &Server{Options: o, metrics: newMetrics(o), health: health.NewServer(), reading: semaphore.NewWeighted(1)}
	s.previewing, s.console.browsing = newTurns(), newTurns()
	s.watches = map[*access.Token]*tokenWatch{}
	s.AddGauge("subscriptions", "Open subscriptions on this node.", func() float64 { return float64(s.metrics.subscriptions.Load()) })
	s.AddGauge("storage_quotas_nearly_full", "Tokens and subtrees that use at least 90 % of their quota --stored-bytes.", s.nearlyFullQuotas)
	s.life, s.end = context.WithCancel(context.Background())
	s.recoveries = newLimiter(o.MaxRecoveries, o.Replica.LastPublish, func(d time.Duration) { s.metrics.recoveryWait.Observe(d.Seconds()) })
	if o.FairShare {
		s.recoveries.crowded = o.Replica.Share().Crowded
	}
	options := append(api.ServerOptions(), s.transportOptions()...)
	if o.Credentials != nil { // gRPC's read buffer would take memory even while a connection is idle
		options = append(options, grpc.ReadBufferSize(0))
	}
	s.grpc = grpc.NewServer(append(options, compression.RefuseRequests(),
		grpc.MaxHeaderListSize(maxMetadataBytes), grpc.ForceServerCodecV2(boundedCodec{api.Codec()}),
		grpc.ChainStreamInterceptor(countStream, s.interceptStream), grpc.ChainUnaryInterceptor(s.interceptUnary))...)
	api.RegisterStreamServer(gate{s}, s)
	api.RegisterMessagesServer(gate{s}, s)
	api.RegisterPeerServer(gate{s}, s)
	api.RegisterAdminServer(gate{s}, s)
	grpc_health_v1.RegisterHealthServer(gate{s}, s.health)
	reflection.Register(s.grpc)
	s.SetReady(false)
	return s
}

func (s *Server) GRPC() *grpc.Server { return s.grpc }

// HTTP returns the handler for health checks, metrics and profiles.
func (s *Server) HTTP() http.Handler {
	mux := http.NewServeMux()
	// A node can be alive but not ready, for example while it replays its log. Restarting it wouldn't help.
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if why := s.incomplete(); why != "" {
			http.Error(w, why, http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
		if wrong := s.Replica.Status().ClockWrong; wrong != "" {
			fmt.Fprintln(w, "warning:", wrong)
		}
	})
	mux.Handle("GET "+metricsPage, s.guardPage(metricsPage, s.metricsHandler()))
	if s.Pprof {
		mux.Handle("GET "+profilePage, s.guardPage(profilePage, http.DefaultServeMux))
	}
	return mux
}

// SetReady sets the answer of the gRPC health service.
func (s *Server) SetReady(ready bool) {
	state := grpc_health_v1.HealthCheckResponse_NOT_SERVING
	if ready {
		state = grpc_health_v1.HealthCheckResponse_SERVING
	}
	for _, name := range []string{
		"", api.Stream_ServiceDesc.ServiceName, api.Messages_ServiceDesc.ServiceName,
		api.Admin_ServiceDesc.ServiceName, api.Peer_ServiceDesc.ServiceName,
	} {
		s.health.SetServingStatus(name, state)
	}
}

// End ends all streams. Batches that have arrived still get their results.
func (s *Server) End() { s.end() }

// ready returns nil if the node can serve clients. Otherwise the error gives the reason and names other nodes to try.
func (s *Server) ready() error {
	if why := s.NotReady(); why != "" {
		return s.unavailable("this node is not ready: " + why)
	}
	return nil
}

// readable is like ready, but needs no leader if the reader accepts outdated results.
func (s *Server) readable(allowStale bool) error {
	if allowStale && s.Replica.ServesStale() {
		return nil
	}
	return s.ready()
}

// incomplete returns why clients should prefer other nodes: this node isn't ready, can't forward publishes, or lacks a file.
// It returns "" if none of these applies. An incomplete node still serves the requests that it can.
func (o Options) incomplete() string { return cmp.Or(o.NotReady(), o.Unreached(), o.Replica.Lacking()) }

// cluster returns the ID of the cluster, or "" if there is none yet.
func (s *Server) cluster() string {
	if id := s.Replica.Cluster(); id != [16]byte{} {
		return fmt.Sprintf("%x", id)
	}
	return ""
}
