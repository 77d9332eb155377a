//go:build !linux

package netns

import "errors"

// Enter does nothing outside Linux. It returns false, and Missing returns the reason.
func Enter() (code int, ran bool) {
	missing = errors.New("network namespaces exist only on Linux")
	return 0, false
}
