package cold

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/segments/manifest"
	"chorale/segments/objects"
)

// This file lets a scan read an object like a local file. A "part" is a block or a piece of an index, with its
// checksum. Requests are slow, so neighbouring parts are fetched together, concurrent readers share a request, and
// verified parts are cached on the local disk.

const (
	// maxRequests is how many reads run at a time. Urgent ones have a queue of their own.
	maxRequests, maxUrgentRequests = 64, 16
	// maxRun limits the bytes of neighbouring parts that one request reads.
	maxRun = 1 << 20
	// maxGap is how many unwanted bytes between two parts are fetched to save a request.
	maxGap = 64 << 10
	// Read-ahead pauses while maxLoading or more parts are being fetched.
	maxLoading = 64 << 10
)

// Open returns a file whose reads go to the object store. It makes no request.
func (c *Client) Open(meta manifest.FileMeta, o manifest.Object) (*files.File, error) {
	f, err := o.Open(meta)
	if err != nil {
		return nil, err
	}
	return files.NewRemote(f, meta, &object{c, o.Key, meta}), nil
}

// Estimate estimates how long a reader waits for the given number of requests.
func (c *Client) Estimate(requests uint64) time.Duration {
	return c.Stats().Latency * time.Duration((requests+maxRequests/2-1)/(maxRequests/2))
}

// object implements files.Remote.
type object struct {
	c    *Client
	key  string
	meta manifest.FileMeta
}

// partKey identifies an index or a block.
type partKey struct {
	file manifest.Hash
	off  int64
}

func (o *object) keyOf(p format.Part) partKey { return partKey{o.meta.Hash, p.Off} }

// load is one request for neighbouring parts. All readers that need one of the parts wait for it.
type load struct {
	parts []format.Part
	bytes int64
	done  chan struct{} // closed when data or err is set
	data  []byte        // the bytes of the parts, without the gaps between them
	ends  []int         // where each part ends in data
	err   error
}

// takes reports whether the request can be extended to a part.
func (l *load) takes(p format.Part) bool {
	gap := p.Off - l.parts[0].Off - l.bytes
	return gap >= 0 && gap <= maxGap && l.bytes+gap+p.Bytes <= maxRun
}

// keep sets l.data, given the response.
func (l *load) keep(response []byte) {
	l.data = make([]byte, 0, totalBytes(l.parts))
	for _, p := range l.parts {
		l.data = append(l.data, response[p.Off-l.parts[0].Off:][:p.Bytes]...)
		l.ends = append(l.ends, len(l.data))
	}
}

// bytesOf returns the bytes of one of the parts.
func (l *load) bytesOf(p format.Part) []byte {
	i, _ := slices.BinarySearchFunc(l.parts, p, func(a, b format.Part) int { return cmp.Compare(a.Off, b.Off) })
	return l.data[l.ends[i]-int(l.parts[i].Bytes) : l.ends[i]]
}

func totalBytes(parts []format.Part) (sum int64) {
	for _, p := range parts {
		sum += p.Bytes
	}
	return sum
}

// plan groups parts into requests. In the results, loadOf[i] is the load that fetches parts[i], or nil if that part is
// cached, and newLoads lists the loads that haven't been started yet. The caller holds c.mu.
func (o *object) plan(parts []format.Part) (loadOf, newLoads []*load) {
	loadOf = make([]*load, len(parts))
	var l *load
	for i, p := range parts {
		loadOf[i] = o.c.loading[o.keyOf(p)]
		if loadOf[i] != nil || o.c.cache.has(o.keyOf(p)) {
			continue
		}

		if l == nil || !l.takes(p) {
			l = &load{done: make(chan struct{})}
			newLoads = append(newLoads, l)
		}
		loadOf[i] = l
		l.parts = append(l.parts, p)
		l.bytes = p.Off + p.Bytes - l.parts[0].Off
	}
	return loadOf, newLoads
}

// start begins to fetch the parts that are neither cached nor already being fetched. It returns the load of
// each part, as plan does. Each new request waits for one of the given slots.
func (o *object) start(parts []format.Part, slots chan struct{}) []*load {
	o.c.mu.Lock()
	defer o.c.mu.Unlock()

	of, fresh := o.plan(parts)
	for _, l := range fresh {
		for _, p := range l.parts {
			o.c.loading[o.keyOf(p)] = l
		}
		go o.run(l, slots)
	}
	return of
}

// startDespiteCache is like start for one part, but also fetches the part if it is cached.
func (o *object) startDespiteCache(p format.Part) *load {
	o.c.mu.Lock()
	defer o.c.mu.Unlock()

	l := o.c.loading[o.keyOf(p)]
	if l == nil {
		l = &load{parts: []format.Part{p}, bytes: p.Bytes, done: make(chan struct{})}
		o.c.loading[o.keyOf(p)] = l
		go o.run(l, o.c.slots)
	}
	return l
}

func (o *object) run(l *load, slots chan struct{}) {
	var response []byte
	response, l.err = o.fetchInSlot(slots, l.parts[0].Off, l.bytes, l.parts)
	if l.err == nil {
		l.keep(response)
		o.c.cache.put(o.keyOf, l.parts, l.data)
	}

	o.c.mu.Lock()
	defer o.c.mu.Unlock()
	o.c.stats.Fetched += int64(len(response))
	for _, p := range l.parts {
		delete(o.c.loading, o.keyOf(p))
	}
	close(l.done)
}

// fetchInSlot is fetch for a reader. It keeps its slot during the pauses between its attempts, so a store that
// throttles gets fewer requests.
func (o *object) fetchInSlot(slots chan struct{}, off, n int64, parts []format.Part) ([]byte, error) {
	slots <- struct{}{}
	defer func() { <-slots }()
	return o.fetch(o.c.life, request{caller: reader, check: func() error { return o.c.checkDown(o.key) }}, off, n, parts)
}

// fetch reads n bytes in one request, and verifies the checksums of the given parts. The error is a
// *files.MissingError.
func (o *object) fetch(ctx context.Context, r request, off, n int64, parts []format.Part) ([]byte, error) {
	c := o.c
	r.what = "read " + o.key
	r.timeout = c.readTimeout()
	data, err := do(ctx, c, r, func(ctx context.Context, progress io.Writer) ([]byte, error) {
		b := bytes.NewBuffer(make([]byte, 0, n))
		if err := c.get(ctx, o.key, off, n, io.MultiWriter(b, progress)); err != nil {
			return nil, err
		}
		for _, p := range parts {
			if got := message.Sum(b.Bytes()[p.Off-off:][:p.Bytes]); got != p.Sum {
				return nil, partError{p, got}
			}
		}
		return b.Bytes(), nil
	})

	if err != nil || len(parts) > 0 { // a read without checksums doesn't prove that the object is intact
		if err := c.noteRead(o.key, off, n, err); err != nil {
			return nil, o.missing(err)
		}
	}
	return data, nil
}

// partError is the ErrDamaged for a part with a wrong checksum.
type partError struct {
	format.Part
	got uint32
}

func (e partError) Error() string {
	return fmt.Sprintf("%v: checksum %08x at byte %d, want %08x", ErrDamaged, e.got, e.Off, e.Sum)
}

func (partError) Unwrap() error { return ErrDamaged }

func (o *object) missing(cause error) error {
	needsOperator := IsBad(cause) || objects.IsRefusal(cause)
	return &files.MissingError{Meta: o.meta, Position: o.meta.First, Cause: cause, Outage: !needsOperator}
}

// ReadParts implements files.Remote.
func (o *object) ReadParts(parts []format.Part, buf []byte) error {
	return o.readParts(o.c.life, parts, buf)
}

// readParts waits until ctx ends. Its requests go on even then, because other readers may share them.
func (o *object) readParts(ctx context.Context, parts []format.Part, buf []byte) error {
	o.c.count(func(s *Stats) { s.Needed += int64(len(buf)) })
	loads := o.start(parts, o.c.slots)
	for i, p := range parts {
		dst := buf[:p.Bytes]
		buf = buf[p.Bytes:]
		if loads[i] == nil && !o.c.cache.get(o.keyOf(p), p.Sum, dst) { // the part was evicted just now, or is damaged
			for k, l := range o.start(parts[i:], o.c.slots) {
				loads[i+k] = cmp.Or(loads[i+k], l)
			}
			if loads[i] == nil { // the cache still has the part, but can't open its file now
				loads[i] = o.startDespiteCache(p)
			}
		}

		switch l := loads[i]; {
		case l == nil: // the cache has filled dst
		case !wait.For(ctx, l.done):
			if o.c.life.Err() == nil {
				return o.missing(errors.New("the job that reads them was canceled"))
			}
			return o.missing(errors.New("the node is shutting down"))
		case l.err != nil:
			return l.err
		default:
			copy(dst, l.bytesOf(p))
		}
		loads[i] = nil // frees the load's bytes after its last part
	}
	return nil
}

// Prefetch implements files.Remote.
func (o *object) Prefetch(parts []format.Part) {
	o.c.mu.Lock()
	useful := o.c.down == nil && len(o.c.loading) < maxLoading
	o.c.mu.Unlock()
	if useful {
		o.start(parts, o.c.slots)
	}
}

// Hurry implements files.Remote.
func (o *object) Hurry(parts []format.Part) { o.start(parts, o.c.urgentSlots) }

// ForJob implements files.Remote.
func (o *object) ForJob(ctx context.Context) files.Remote { return jobObject{o, ctx} }

// jobObject is an object whose reads wait through an outage.
type jobObject struct {
	*object
	ctx context.Context
}

// ReadParts shares the cache and the requests of the readers. If those give up, it makes a request of its own.
func (o jobObject) ReadParts(parts []format.Part, buf []byte) error {
	err := o.readParts(o.ctx, parts, buf)
	if !files.IsOutage(err) {
		return err
	}

	first, last := parts[0], parts[len(parts)-1]
	response, err := o.fetch(o.ctx, request{caller: job}, first.Off, last.Off+last.Bytes-first.Off, parts)
	if err != nil {
		return err
	}
	l := load{parts: parts}
	l.keep(response)
	copy(buf, l.data)
	return nil
}

// Cost implements files.Remote.
func (o *object) Cost(parts []format.Part) (requests, bytes uint64) {
	o.c.mu.Lock()
	defer o.c.mu.Unlock()
	_, fresh := o.plan(parts)
	for _, l := range fresh {
		bytes += uint64(l.bytes)
	}
	return uint64(len(fresh)), bytes
}

// ReadAt bypasses the cache and verifies nothing. Use it only to copy a whole file. The receiver of the copy must
// check the file's hash.
func (o *object) ReadAt(b []byte, off int64) (n int, err error) {
	if want := min(int64(len(b)), o.meta.Bytes-off); want > 0 {
		data, err := o.fetchInSlot(o.c.slots, off, want, nil)
		if err != nil {
			return 0, err
		}
		n = copy(b, data)
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

func (o *object) Size() (int64, error)      { return o.meta.Bytes, nil }
func (o *object) Close() error              { return nil }
func (o *object) Sync() error               { return errors.ErrUnsupported }
func (o *object) Write([]byte) (int, error) { return 0, errors.ErrUnsupported }
