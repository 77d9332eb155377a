package node

import (
	"fmt"
	"math"
	"strings"
	"testing"
)

func TestPlanMemory(t *testing.T) {
	const none = math.MaxInt64 >> 20
	for _, x := range []struct {
		memory, runtime, tip, connections int64 // in MiB
		want                              string
	}{
		{128, none, 0, 0, "give it 256 MiB"},
		{256, none, 0, 0, "tip 32, heap 156, connections 64, runtime 156"},
		{256, none, 16, 0, "tip 16, heap 168, connections 64, runtime 184"},
		{256, none, 170, 0, "want at most 32 MiB"},
		{256, none, 0, 200, "want at most 64 MiB"},
		{512, none, 0, 0, "tip 128, heap 268, connections 89, runtime 268"},
		{512, none, 256, 0, "want at most 202 MiB"},
		{512, none, 202, 0, "tip 202, heap 217"},
		{1024, none, 0, 0, "tip 256, heap 537, connections 179"},
		{8192, 1024, 0, 0, "tip 256, heap 768, connections 256"},
		{8192, 100, 0, 0, "tip 256, heap 145, connections 64"},
		{noLimit >> 20, none, 1 << 20, 0, "tip 1048576, heap 65536"},
	} {
		c := DefaultConfig()
		c.TipBytes += x.tip << 20
		c.ConnectionBytes = x.connections << 20
		p, err := c.planMemory(x.memory<<20, x.runtime<<20)
		got := fmt.Sprintf("tip %d, heap %d, connections %d, runtime %d",
			p.tip>>20, p.heap>>20, p.connections>>20, p.runtimeLimit>>20)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, x.want) {
			t.Errorf("%+v: got %s", x, got)
		}
	}
}
