package disk

import (
	"math/bits"
	"os"
	"testing"

	"chorale/internal/must"

	"golang.org/x/sys/unix"
)

var pageBytes = int64(os.Getpagesize())

// pageCache is a model of how Linux follows a hint: it cuts the hint to a limit, and sends the device one request for
// each stretch of pages that it doesn't have yet.
type pageCache struct {
	limit    int64 // in pages
	has      map[int64]bool
	requests int64
}

func (c *pageCache) hint(off, n int64) {
	first, last := off/pageBytes, (off+n-1)/pageBytes
	last = min(last, first+c.limit-1)

	inRequest := false
	for page := first; page <= last; page++ {
		if !c.has[page] && !inRequest {
			c.requests++
		}
		inRequest = !c.has[page]
		c.has[page] = true
	}
}

func TestHintsCoverTheRangeOnEveryDevice(t *testing.T) {
	for _, limitKiB := range []int64{128, 192, 256, 512, 1280, 4096} {
		for _, off := range []int64{0, 1, pageBytes - 1, 5<<30 + 777} {
			for _, n := range []int64{1, 1000, safeHint - 1, safeHint, safeHint + 1, 700_000, 1 << 20, 9<<20 + 5} {
				cache := pageCache{limit: limitKiB << 10 / pageBytes, has: map[int64]bool{}}
				eachHint(off, n, cache.hint)

				first, last := off/pageBytes, (off+n-1)/pageBytes
				for page := first; page <= last; page++ {
					if !cache.has[page] {
						t.Fatalf("limit of %d KiB, %d bytes at %d: page %d isn't read", limitKiB, n, off, page)
					}
				}
				pages := last - first + 1
				if got := int64(len(cache.has)); got != pages {
					t.Fatalf("limit of %d KiB, %d bytes at %d: %d pages are read, want %d", limitKiB, n, off, got, pages)
				}

				// The halves of a range fit a limit exactly only if that is a power of two.
				fewest := (pages + cache.limit - 1) / cache.limit
				mustBeFewest := fewest == 1 || bits.OnesCount64(uint64(limitKiB)) == 1
				if mustBeFewest && cache.requests != fewest {
					t.Fatalf("limit of %d KiB, %d bytes at %d: %d requests, want %d", limitKiB, n, off, cache.requests, fewest)
				}
			}
		}
	}
}

func TestEmptyRangeHasNoHint(t *testing.T) {
	eachHint(1000, 0, func(off, n int64) { t.Errorf("got a hint of %d bytes at %d", n, off) })
}

// TestReadAheadLoadsAllPages asks the real kernel, with a range that is above the limit of usual devices.
func TestReadAheadLoadsAllPages(t *testing.T) {
	const size = 16 << 20

	f, err := OS(t.TempDir()).Create("file")
	must.OK(t, err)
	defer f.Close()
	_, err = f.Write(make([]byte, size))
	must.OK(t, err)
	must.OK(t, f.Sync())

	// The count includes the pages that are still on their way from the disk, so the test needn't wait.
	loaded := func() int64 {
		var s unix.Cachestat_t
		if err := unix.Cachestat(uint(f.(osFile).Fd()), &unix.CachestatRange{}, &s, 0); err != nil {
			t.Skipf("can't count the cached pages, which needs Linux 6.5: %v", err)
		}
		return int64(s.Cache+s.Evicted) * pageBytes
	}
	written := loaded()
	Forget(f)
	if written != size || loaded() != 0 {
		t.Skip("the file system of the temporary directory doesn't use the page cache as that of a disk does")
	}

	ReadAhead(f, 0, size)
	if got := loaded(); got != size {
		t.Errorf("the kernel loads %d of %d bytes", got, size)
	}
}

// TestWriteBehindFailsLikeSync checks that the node stops after such an error, instead of writing the file again.
func TestWriteBehindFailsLikeSync(t *testing.T) {
	f := must.Get(OS(t.TempDir()).Create("a"))
	must.Get(f.Write(make([]byte, PieceBytes)))
	must.OK(t, WriteBehind(f))

	must.OK(t, f.Close())
	if err := WriteBehind(f); !IsFailedSync(err) {
		t.Errorf("got %v, want a failed sync", err)
	}
}
