// Package memory makes random reads of a large buffer fast. It maps the buffer in huge pages and provides prefetch
// instructions, which Go lacks. Prefetching lets the CPU load the next records while it copies the current ones. On
// CPUs other than amd64 and arm64, the prefetch functions do nothing.
// The tip's ring is such a buffer: a reader of a few topics jumps from record to record, and misses the CPU cache.
package memory

// HugePage is the size of a huge page.
const HugePage = 2 << 20
