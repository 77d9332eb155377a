package api

import (
	"math/bits"
	"sync"

	"google.golang.org/grpc/mem"
)

// Buffers is the pool of buffers for frames. Get a buffer, fill it, and wrap it with mem.NewBuffer(b, Buffers). Buffers
// are not zeroed. Safe for concurrent use.
var Buffers mem.BufferPool = new(bufferPool)

const (
	// Pooled buffers range from one page to the size of the largest message.
	bufferBitsMin = 12
	bufferBitsMax = 25
	// A frame is often slightly larger than a power of two. Without this slack, it would need a buffer twice as large.
	bufferSlackBytes = 4 << 10
)

// bufferPool groups buffers by capacity: those in classes[i] have at least classBytes(i) bytes, and less
// than classBytes(i+1).
type bufferPool struct {
	classes [bufferBitsMax - bufferBitsMin + 1]sync.Pool
}

func classBytes(class int) int { return 1<<(bufferBitsMin+class) + bufferSlackBytes }

// Get returns a buffer with undefined contents.
func (p *bufferPool) Get(bytes int) *[]byte {
	// Round up to the smallest class that is large enough.
	class := max(bits.Len(uint(max(bytes-bufferSlackBytes, 1)-1)), bufferBitsMin) - bufferBitsMin
	if class >= len(p.classes) {
		b := make([]byte, bytes)
		return &b
	}

	if b, ok := p.classes[class].Get().(*[]byte); ok {
		*b = (*b)[:bytes]
		return b
	}
	b := make([]byte, bytes, classBytes(class))
	return &b
}

// Put returns a buffer to the pool.
func (p *bufferPool) Put(b *[]byte) {
	// Round down, so that Get can rely on the capacity of each buffer in a class.
	class := bits.Len(uint(max(cap(*b)-bufferSlackBytes, 0))) - 1 - bufferBitsMin
	if class >= 0 && class < len(p.classes) {
		p.classes[class].Put(b)
	}
}
