package api

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// KeepAlive is the pause between two responses of an idle stream, so that a client can tell it from a silent node. A
// client can allow longer pauses with SubscribeRequest.MaxKeepAliveMillis.
const KeepAlive = time.Second

// ClusterKey is the metadata key for the cluster ID that the caller expects. Nodes of other clusters refuse the call.
const ClusterKey = "chorale-cluster"

// AuthorizationKey is the metadata key for a token. Its value is "Bearer " and the token's secret.
const AuthorizationKey = "authorization"

// NodeName is a DNS name that the certificate of every node contains. A certificate with this name has all rights,
// unless it is from the CA of the clients.
const NodeName = "node.chorale"

// ForwardedKey is the metadata key that marks a forwarded call. Such a call is never forwarded again. Otherwise it
// would loop forever between two nodes that each think the other is the leader.
const ForwardedKey = "chorale-forwarded"

const (
	// MaxMessageBytes is the size limit of a gRPC message. It leaves room for the largest batch or record.
	MaxMessageBytes = 32 << 20

	streamWindowBytes     = 8 << 20
	connectionWindowBytes = 16 << 20
	// gRPC takes a whole buffer from a pool even for a few bytes, and a crowd holds thousands at once.
	socketBufferBytes = 64 << 10

	// After this time without traffic, a client checks whether the node is alive. Nodes allow one check
	// per keepaliveEvery/2.
	keepaliveEvery   = 20 * time.Second
	keepaliveTimeout = 10 * time.Second

	// handshakeTimeout is the time-out for the first data on a new connection.
	handshakeTimeout = 10 * time.Second
)

// DialOptions returns the transport options for connecting to a node. The caller adds credentials.
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		// Ignore HTTPS_PROXY. Docker can set it in every container, but nodes must not be reached through a web proxy.
		grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(
			grpc.ForceCodecV2(Codec()),
			grpc.MaxCallRecvMsgSize(MaxMessageBytes),
			grpc.MaxCallSendMsgSize(MaxMessageBytes),
		),
		grpc.WithStaticStreamWindowSize(streamWindowBytes),
		grpc.WithStaticConnWindowSize(connectionWindowBytes),
		grpc.WithWriteBufferSize(socketBufferBytes),
		grpc.WithReadBufferSize(socketBufferBytes),
		// Our client does its own retries, and can switch nodes. gRPC's retries would need a copy of the data.
		grpc.WithDisableRetry(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveEvery, Timeout: keepaliveTimeout}),
	}
}

// ServerOptions returns the transport options of a node's gRPC server. The caller adds credentials.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ForceServerCodecV2(Codec()),
		grpc.MaxRecvMsgSize(MaxMessageBytes),
		grpc.MaxSendMsgSize(MaxMessageBytes),
		grpc.StaticStreamWindowSize(streamWindowBytes),
		grpc.StaticConnWindowSize(connectionWindowBytes),
		grpc.WriteBufferSize(socketBufferBytes),
		grpc.ReadBufferSize(socketBufferBytes),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: keepaliveEvery, Timeout: keepaliveTimeout}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: keepaliveEvery / 2, PermitWithoutStream: true}),
	}
}

// PortsHint lists a node's default ports, for error messages.
const PortsHint = "The API of a node has port 7070 by default; 7071 is HTTP, 7072 Raft and 7073 gossip"
