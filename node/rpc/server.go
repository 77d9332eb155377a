// Package rpc is the gRPC adapter of a node. It turns methods into calls of package service, metadata into credentials,
// and errors into statuses. It checks no rights itself.
package rpc

import (
	"chorale/api"
	"chorale/node/service"
	"chorale/node/transport/compression"
	"chorale/node/transport/handshake"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
)

// services lists the gRPC services of package api. Each of their methods has a call of the same
// name in package service.
var services = []*grpc.ServiceDesc{
	&api.Stream_ServiceDesc, &api.Messages_ServiceDesc, &api.Groups_ServiceDesc,
	&api.Admin_ServiceDesc, &api.Peer_ServiceDesc,
}

// Options configure a Server.
type Options struct {
	Service *service.Service
	// Self identifies this node, so that the server can refuse calls that are intended for another node.
	Self handshake.Node
	// Credentials tell the gRPC server which connections use TLS. They must return buffered connections. If the field is
	// nil, no connection uses TLS.
	Credentials credentials.TransportCredentials
}

// Server is a gRPC server with the services of a node. The caller runs and stops it.
type Server struct {
	*grpc.Server
	service *service.Service
	self    handshake.Node
	health  *health.Server
}

// New returns a server that reports that it isn't ready.
func New(o Options) *Server {
	s := &Server{service: o.Service, self: o.Self, health: health.NewServer()}

	// The counting options, the codec, countStream and countingRegistrar charge each call and its messages to the memory
	// budget of the connections. guardReflection demands credentials for reflection.
	options := append(api.ServerOptions(), countingOptions(o.Credentials)...)
	if o.Credentials != nil { // gRPC's read buffer would take memory even while a connection is idle
		options = append(options, grpc.ReadBufferSize(0))
	}
	s.Server = grpc.NewServer(append(options,
		compression.RefuseRequests(),
		grpc.MaxHeaderListSize(maxMetadataBytes),
		grpc.ForceServerCodecV2(boundedCodec{api.Codec()}),
		grpc.ChainStreamInterceptor(s.countStream, s.guardReflection),
	)...)

	for _, generated := range services {
		countingRegistrar{s}.RegisterService(s.translate(generated), nil)
	}
	grpc_health_v1.RegisterHealthServer(countingRegistrar{s}, s.health)
	reflection.Register(s.Server)

	s.SetReady(false)
	return s
}

// SetReady sets the answer of the gRPC health service.
func (s *Server) SetReady(ready bool) {
	state := grpc_health_v1.HealthCheckResponse_NOT_SERVING
	if ready {
		state = grpc_health_v1.HealthCheckResponse_SERVING
	}
	s.health.SetServingStatus("", state)
	for _, generated := range services {
		s.health.SetServingStatus(generated.ServiceName, state)
	}
}

// refusedCalls limits the open calls of each connection to a refused node.
const refusedCalls = 4

// NewRefused returns the server of a node that must not use its data directory, and so has no service. It answers
// GetStatus and health checks. All other calls get UNAVAILABLE, so clients try another node. It reads no requests.
func NewRefused(c credentials.TransportCredentials, status *api.GetStatusResponse) *grpc.Server {
	answer := func(_ any, stream grpc.ServerStream) error {
		switch method, _ := grpc.MethodFromServerStream(stream); method {
		case api.Stream_GetStatus_FullMethodName:
			return stream.SendMsg(status)
		case grpc_health_v1.Health_Check_FullMethodName:
			return stream.SendMsg(&grpc_health_v1.HealthCheckResponse{Status: grpc_health_v1.HealthCheckResponse_NOT_SERVING})
		}
		return api.Error(codes.Unavailable, "UNAVAILABLE", "this node is not ready: "+status.NotReady, nil)
	}

	return grpc.NewServer(append(api.ServerOptions(), grpc.Creds(c), grpc.MaxHeaderListSize(maxMetadataBytes),
		grpc.MaxConcurrentStreams(refusedCalls), grpc.UnknownServiceHandler(answer))...)
}
