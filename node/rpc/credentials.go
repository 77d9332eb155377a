package rpc

import (
	"context"
	"strings"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/admission/budget"
	"chorale/node/service"
	"chorale/node/transport/handshake"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// This file reads a caller's credentials from a gRPC call, for package service to check. It also forwards calls to
// other nodes. A forwarded call names the original caller's token, so that it doesn't get the rights of the node.

// onBehalfKey is the metadata key for the caller's encoded access.Credential in a forwarded call. Its suffix lets the
// value have any bytes.
const onBehalfKey = "chorale-on-behalf-bin"

// authenticate identifies the caller by the metadata and the connection of a call.
func (s *Server) authenticate(ctx context.Context, call service.Call) (*service.Caller, error) {
	c := service.Credentials{
		Authorization: header(ctx, api.AuthorizationKey),
		Clusters:      metadata.ValueFromIncomingContext(ctx, api.ClusterKey),
		Protocol:      "grpc",
		Budget:        budget.OfRPC(ctx),
		Forwarded:     header(ctx, api.ForwardedKey) != "",
	}
	if p, ok := peer.FromContext(ctx); ok {
		c.Address = p.Addr.String()
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			c.TLS = &info.State
		}
	}

	// Other nodes send these two: the token for which they forward, and a Hello that names the node that they meant.
	if value := header(ctx, onBehalfKey); value != "" {
		c.OnBehalf = []byte(value)
	}
	if handshake.HasHello(ctx) {
		c.CheckHello = func() error { return fromStatus(s.self.CheckCall(ctx)) }
	}

	return s.service.Authenticate(ctx, c, call)
}

// header returns a metadata value of the call, or "".
func header(ctx context.Context, key string) string {
	return strings.Join(metadata.ValueFromIncomingContext(ctx, key), ",")
}

// Forwarder returns a service.Forward that uses gRPC. The function invoke calls a method at another node, and marks the
// call as forwarded; see peers.Peers.Forward.
func Forwarder(
	invoke func(ctx context.Context, to raft.ServerID, method string, request, answer any) error,
) service.Forward {
	methods := map[string]string{}
	for _, generated := range services {
		for _, m := range generated.Methods {
			methods[m.MethodName] = fullName(generated, m.MethodName)
		}
	}

	return func(ctx context.Context, to raft.ServerID, as *access.Token, call string, request, answer any) error {
		// Root is the token with all rights. This node has those itself, so it needn't name a token.
		if as != access.Root {
			ctx = metadata.AppendToOutgoingContext(ctx, onBehalfKey, string(as.Credential().Encode()))
		}

		err := invoke(ctx, to, methods[call], request, answer)
		// If the connection broke, the call may have taken effect. Once marks the error so, and clients then don't retry.
		if !api.Repeatable(methods[call]) {
			err = api.Once(err)
		}
		return fromStatus(err)
	}
}
