//go:build !linux

package netns

import "errors"

// Enter does nothing outside Linux. It returns false, and Missing returns the reason.
//
// On Linux, it runs the program again in a private network, whose links tests can cut. False tells the caller to
// continue in this process. This stub lets such callers compile everywhere.
func Enter() (code int, ran bool) {
	missing = errors.New("network namespaces exist only on Linux")
	return 0, false
}
