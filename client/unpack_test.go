package client

import (
	"encoding/binary"
	"fmt"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/packed"

	"github.com/klauspost/compress/zstd"
)

// The first packed batch is malformed. The client must get the same messages from the other node.
func TestMalformedPackedBatchChangesTheNode(t *testing.T) {
	encoder := must.Get(zstd.NewWriter(nil))
	encoder.EncodeAll([]byte{0}, nil) // the first call makes a channel, which must not belong to a bubble
	options := packed.Options{Compress: encoder.EncodeAll, Sums: true}

	for name, spoil := range map[string]func([]byte) []byte{
		"truncated":     func(b []byte) []byte { return b[:len(b)/2] },
		"no zstd frame": func(b []byte) []byte { b[12]++; return b },
		"too large":     func(b []byte) []byte { binary.LittleEndian.PutUint32(b[4:], packed.MaxBytes+1); return b },
	} {
		inBubble(t, name, func(t *testing.T) {
			const messages = 250
			c := filled(t, 2, messages)
			var faulty *fakeNode
			for _, n := range c.nodes {
				n.onFrame = func(m *api.SubscribeResponse) error {
					if len(m.Records) == 0 {
						return nil
					}
					m.Records, m.Packed = nil, must.Get(packed.Append(nil, m.Records, nil, options))

					c.script.Lock()
					defer c.script.Unlock()
					if faulty == nil || faulty == n {
						faulty, m.Packed = n, spoil(m.Packed)
					}
					return nil
				}
			}

			o := SubscribeOptions{Filters: []string{"**"}, Until: AtTip()}
			var got []string
			for m, err := range must.Get(c.dial(t, Options{}).Subscribe(t.Context(), o)).Messages(t.Context()) {
				must.OK(t, err)
				got = append(got, string(m.Payload))
			}
			must.Equal(t, got, c.payloads())
			must.Equal(t, fmt.Sprint(c.nodes[0].opened.Load(), c.nodes[1].opened.Load()), "1 1")
		})
	}
}
