package api

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// MaxLoads limits the loads of a LoadManyRequest.
const MaxLoads = 64

// Err returns the status with which a call of Load or Get would have failed. It returns nil if e is nil.
func (e *LoadError) Err() error {
	if e == nil {
		return nil
	}

	code := codes.Unknown
	for c := codes.Canceled; c <= codes.Unauthenticated; c++ {
		if c.String() == e.Code {
			code = c
		}
	}
	if e.Reason == "" {
		return status.Error(code, e.Message)
	}
	return Error(code, e.Reason, e.Message, e.Metadata)
}
