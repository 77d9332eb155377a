// Package python embeds the source of the Python client, so that a Go program can run that client without a checkout.
// The program chorale-chaos does so.
package python

import "embed"

// Source has the directory of the Python package, which is called chorale.
//
//go:embed chorale/*.py
var Source embed.FS
