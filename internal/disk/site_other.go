//go:build !linux

package disk

import "os"

// These functions return facts that Site hashes to tell a directory from its copies. Only Linux provides all of them.
// That keeps a cluster that starts from copied disks from deleting the original's objects in the object store.

// birth would return when a directory was created. 0 means that it is unknown.
func birth(string) int64 { return 0 }

// attachment identifies only the machine on these systems.
func attachment(uint64) string {
	host, _ := os.Hostname()
	return host
}
