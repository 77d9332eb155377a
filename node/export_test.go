package node

import (
	"context"
	"net"
)

// Most tests run whole nodes with package nodetest, which imports this package. So they are in package node_test, and
// get here what else they need.

const (
	DevElectionTimeout = devElectionTimeout
	DevPortStride      = devPortStride
	IdleLimit          = idleLimit
	MaxHeaderBytes     = maxHeaderBytes
	MinScrubEvery      = minScrubEvery
	MinSegmentBytes    = minSegmentBytes
	StoppedByError     = stoppedByError
)

func IsLocal(ip string) bool { return isLocal(ip) }

func (c Config) Advertised(bound net.Addr) string { return c.advertised(bound) }

func (c *Config) SetAPIAddress(address string) { c.apiAddress = address }

func (c *Config) SetLookup(lookup func(context.Context, string) ([]string, error)) { c.lookup = lookup }
