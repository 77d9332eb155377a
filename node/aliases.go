package node

import (
	"chorale/node/replica"
	"chorale/node/replica/offload"
	"chorale/node/service/openid"
	"chorale/node/transport/secure"
	"chorale/segments/objects"
)

// This file names the types of the fields of Config. So a program needs no package that may change in any version.

// Tuning is the part of Config with the sizes and rates of a node's storage.
type Tuning = replica.Tuning

// TLSMode says which connections use TLS. Two nodes can work together if their modes are the same, or neighbours in the
// list below.
type TLSMode = secure.Mode

// The values of Config.TLSMode.
const (
	TLSOff     = secure.Off     // plain text only
	TLSAllow   = secure.Allow   // accept both, and call other nodes in plain text
	TLSPrefer  = secure.Prefer  // accept both, and call other nodes with TLS
	TLSRequire = secure.Require // TLS only
)

// OIDCConfig names an OpenID Connect provider, and says which of its JWTs are meant for this cluster.
type OIDCConfig = openid.Config

// LocalHistory says how much of the history a node with an object store keeps on its disk. Set at most one of the
// fields Bytes and Age. The zero value keeps everything.
type LocalHistory = offload.LocalHistory

// ObjectStore holds old data files. Use OpenObjectStore, or implement the methods Put, Get, List, Delete and String.
type ObjectStore = objects.Store

// ErrObjectNotFound is the error of ObjectStore.Get if the store works, but has no object with that key.
var ErrObjectNotFound = objects.ErrNotFound
