// Package api is the gRPC API between clients and nodes: the generated code of the .proto files, the transport options
// that both sides share, and a codec that doesn't copy message data.
//
// Frame and BatchFrame have the same wire format as SubscribeResponse and PublishRequest, but keep their data in pooled
// buffers.
package api
