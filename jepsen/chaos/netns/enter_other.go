//go:build !linux

package netns

import "errors"

// Enter returns false; see Missing.
func Enter() (code int, ran bool) {
	missing = errors.New("network namespaces exist only on Linux")
	return 0, false
}
