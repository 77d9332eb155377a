package scan

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// BenchmarkOrder finds the density at which orderBySlots beats sorting; see denseShare.
func BenchmarkOrder(b *testing.B) {
	const span = 1 << 15
	for _, share := range []int{2, 8, 16, 32, 64, 128} {
		refs := make([]uint64, span/share)
		for i, seq := range rand.New(rand.NewPCG(1, 1)).Perm(span)[:len(refs)] {
			refs[i] = uint64(seq) << 32
		}
		for name, order := range map[string]func(w *window){
			"slots": func(w *window) { _ = w.orderBySlots(0, span-1) },
			"sort":  func(w *window) { sortRefs(w.refs) },
		} {
			b.Run(fmt.Sprintf("1of%d/%s", share, name), func(b *testing.B) {
				w := new(window)
				for b.Loop() {
					w.refs = append(w.refs[:0], refs...)
					order(w)
				}
			})
		}
	}
}
