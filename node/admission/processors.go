package admission

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/metrics"
	"syscall"
)

// Processors tells a Queue when there is room for more work.
type Processors interface {
	// Idle returns how many processors have nothing to do. It must be safe for concurrent use.
	Idle() int
	// AwaitIdle returns when the caller's processor has no other work. If that never happens, it must still return now
	// and then, or the queue would starve. Only one goroutine calls it at a time.
	AwaitIdle()
	// DiskBusy reports whether so many goroutines wait for the disk that more would only make its queue longer. It must be
	// safe for concurrent use.
	DiskBusy() bool
}

// Virtual stands for the processors in virtual time, where work takes no time, and nothing may wait for the operating
// system. Each task passes through the queue, and is admitted as soon as the other goroutines have had a turn.
type Virtual struct{}

// Idle implements Processors.
func (Virtual) Idle() int { return 0 }

// AwaitIdle implements Processors.
func (Virtual) AwaitIdle() { runtime.Gosched() }

// DiskBusy implements Processors.
func (Virtual) DiskBusy() bool { return false }

// Runtime watches the processors of Go's scheduler, of which there are GOMAXPROCS.
type Runtime struct {
	reader, writer *os.File // a pipe; see AwaitIdle
	raw            syscall.RawConn
}

// OpenRuntime returns the processors of this process. The caller must call Close.
func OpenRuntime() (*Runtime, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create a pipe for admission control: %w", err)
	}
	raw, _ := reader.SyscallConn() // fails only for a nil file
	return &Runtime{reader: reader, writer: writer, raw: raw}, nil
}

// Close releases the pipe. A queue then admits its remaining tasks without waiting.
func (r *Runtime) Close() error { return errors.Join(r.reader.Close(), r.writer.Close()) }

// Idle implements Processors.
func (r *Runtime) Idle() int {
	samples := []metrics.Sample{
		{Name: "/sched/gomaxprocs:threads"},
		{Name: "/sched/goroutines/running:goroutines"},
		{Name: "/sched/goroutines/runnable:goroutines"},
	}
	metrics.Read(samples)

	processors := int(samples[0].Value.Uint64())
	busy := int(samples[1].Value.Uint64() + samples[2].Value.Uint64())
	return max(processors-busy, 0)
}

// The disk is busy if leastBlocked goroutines wait for it, or blockedPerProcessor for each processor if that is more.
// With 1 ms per read, 64 of them can still make 64,000 reads per second.
const leastBlocked, blockedPerProcessor = 64, 8

// DiskBusy implements Processors. It counts the goroutines in system calls. Those that wait for the network aren't in
// one, so nearly all of them wait for a file.
func (r *Runtime) DiskBusy() bool {
	samples := []metrics.Sample{{Name: "/sched/gomaxprocs:threads"}, {Name: "/sched/goroutines/not-in-go:goroutines"}}
	metrics.Read(samples)
	return samples[1].Value.Uint64() >= max(leastBlocked, blockedPerProcessor*samples[0].Value.Uint64())
}

// AwaitIdle implements Processors. It sends itself a byte through a pipe, and sleeps until the scheduler notices.
//
// Go has no call that waits for an idle processor. But a processor polls the network only when it has run out of
// goroutines, and otherwise the runtime polls every 10 ms (see findRunnable and sysmon in runtime/proc.go). That is the
// signal that we need, together with a bound on starvation.
//
// runtime.Gosched alone wouldn't do. Recoveries that yield to each other never let a processor run out of goroutines.
// A publish would then lie unnoticed in its socket for up to 10 ms, and again at each hop to the followers and back.
func (r *Runtime) AwaitIdle() {
	var signal [1]byte
	sent := false

	// Read calls the function at once. If that returns false, Read calls it again after the poller has reported the pipe.
	// It fails only after Close.
	_ = r.raw.Read(func(fd uintptr) (done bool) {
		if !sent {
			sent = true
			_, err := r.writer.Write(signal[:])
			return err != nil
		}
		_, _ = syscall.Read(int(fd), signal[:])
		return true
	})

	runtime.Gosched() // the same poll may have woken more urgent goroutines
}
