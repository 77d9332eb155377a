// Package memory makes random reads of a large buffer fast. It maps the buffer in huge pages, and has
// prefetch instructions, which Go lacks. With these the CPU loads the next records while it copies the
// previous ones. On CPUs other than amd64 and arm64 the prefetch functions do nothing.
package memory

// HugePage is the size of a huge page.
const HugePage = 2 << 20
