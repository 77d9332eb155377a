// Package faulty wraps an object store and makes it misbehave, for tests and the simulation.
package faulty

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/segments/objects"
)

// Fault is a way in which the store misbehaves.
type Fault string

// The faults. None of them damages an object that the store already has.
const (
	None        Fault = ""
	Unreachable Fault = "unreachable" // all requests fail
	Hanging     Fault = "hanging"     // no request is answered
	Slow        Fault = "slow"        // each request takes a second
	Throttling  Fault = "throttling"  // every third request fails
	Flaky       Fault = "flaky"       // single requests fail, each in another way; see mishaps
	Full        Fault = "full"        // Put fails
	Forgetful   Fault = "forgetful"   // Put of a new key succeeds, but stores nothing
	Garbling    Fault = "garbling"    // Put of a new key succeeds, but flips a bit
	Damaged     Fault = "damaged"     // Get flips a bit
	Swapped     Fault = "swapped"     // Get returns the bytes of another object
	Empty       Fault = "empty"       // Get and List find nothing
	Rangeless   Fault = "rangeless"   // Get always begins at the start of the object
)

// The bits that Garbling and Damaged flip, both in the middle byte. They differ, because the two faults would otherwise
// cancel out: a garbled object would pass its checksum while reads are damaged, and fail it ever after.
const garbledBit, damagedBit = 1, 2

// Faults lists all faults except None.
var Faults = []Fault{
	Unreachable, Hanging, Slow, Throttling, Flaky, Full, Forgetful, Garbling, Damaged, Swapped, Empty, Rangeless,
}

// These happen only to single requests.
const (
	brokenBody Fault = "broken body" // the bytes of a Get or a Put end in the middle
	stuckBody  Fault = "stuck body"  // they stop in the middle, until the caller gives up
	lostAnswer Fault = "lost answer" // a Put or a Delete takes effect, but fails
	slowDown   Fault = "slow down"   // the request fails at once
)

// A Flaky store fails one of flakyEvery requests, with one of the mishaps after the other.
const flakyEvery = 4

var mishaps = []Fault{brokenBody, slowDown, stuckBody, Unreachable, lostAnswer, Hanging}

var errReset = errors.New("connection reset")

// Store is an objects.Store with a fault that can change at any time.
type Store struct {
	objects.Store
	fault    atomic.Value
	requests atomic.Int64
}

// Set replaces the fault. Requests that already hang keep hanging.
func (s *Store) Set(f Fault) { s.fault.Store(f) }

// begin applies the faults that affect all kinds of requests, and returns the current fault.
func (s *Store) begin(ctx context.Context) (Fault, error) {
	f, _ := s.fault.Load().(Fault)
	n := s.requests.Add(1)
	if f == Flaky && n%flakyEvery == 0 {
		f = mishaps[n/flakyEvery%int64(len(mishaps))]
	}

	switch {
	case f == Unreachable:
		return f, errors.New("connection refused")
	case f == slowDown, f == Throttling && n%3 == 0:
		return f, errors.New("slow down")
	case f == Hanging:
		<-ctx.Done()
	case f == Slow:
		wait.Sleep(ctx, time.Second)
	}
	return f, ctx.Err()
}

// interrupt returns a body of the given size as it arrives with a fault.
func interrupt(ctx context.Context, f Fault, body io.Reader, size int64) io.Reader {
	if f != brokenBody && f != stuckBody {
		return body
	}
	return io.MultiReader(io.LimitReader(body, size/2), readerFunc(func([]byte) (int, error) {
		if f == stuckBody {
			<-ctx.Done()
		}
		return 0, cmp.Or(ctx.Err(), errReset)
	}))
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// answer returns the result of a change as it arrives with a fault.
func answer(f Fault, err error) error {
	if f == lostAnswer {
		return errReset
	}
	return err
}

// Put implements objects.Store.
func (s *Store) Put(ctx context.Context, key string, r io.ReadSeeker, size int64) error {
	f, err := s.begin(ctx)
	if err != nil {
		return err
	}
	if f == Full {
		return fmt.Errorf("%w: no space left", objects.ErrRefused)
	}
	if f != Forgetful && f != Garbling {
		body := struct {
			io.Reader
			io.Seeker
		}{interrupt(ctx, f, r, size), r}
		return answer(f, s.Store.Put(ctx, key, body, size))
	}

	b, err := io.ReadAll(r)
	sizes, _ := objects.Sizes(ctx, s.Store, ".")
	switch {
	case err != nil:
		return err
	case sizes[key] > 0: // an existing object must stay intact
	case f == Forgetful:
		return nil
	default:
		b[size/2] ^= garbledBit
	}
	return s.Store.Put(ctx, key, bytes.NewReader(b), size)
}

// Get implements objects.Store.
func (s *Store) Get(ctx context.Context, key string, off, n int64) (io.ReadCloser, error) {
	f, err := s.begin(ctx)
	switch {
	case err != nil:
		return nil, err
	case f == Empty:
		return nil, objects.ErrNotFound
	case f == Rangeless:
		off = 0
	case f == Swapped:
		sizes, _ := objects.Sizes(ctx, s.Store, ".")
		keys := slices.Sorted(maps.Keys(sizes))
		if i := slices.Index(keys, key); i >= 0 {
			key = keys[(i+1)%len(keys)]
		}
	}

	body, err := s.Store.Get(ctx, key, off, n)
	if err != nil {
		return nil, err
	}
	if f != Damaged {
		return struct {
			io.Reader
			io.Closer
		}{interrupt(ctx, f, body, n), body}, nil
	}
	defer body.Close()

	b, err := io.ReadAll(body)
	if len(b) > 0 {
		b[len(b)/2] ^= damagedBit
	}
	return io.NopCloser(bytes.NewReader(b)), err
}

// List implements objects.Store.
func (s *Store) List(ctx context.Context, dir, token string) (objects.Page, error) {
	if f, err := s.begin(ctx); err != nil || f == Empty {
		return objects.Page{}, err
	}
	return s.Store.List(ctx, dir, token)
}

// Delete implements objects.Store.
func (s *Store) Delete(ctx context.Context, key string) error {
	f, err := s.begin(ctx)
	if err != nil {
		return err
	}
	return answer(f, s.Store.Delete(ctx, key))
}
