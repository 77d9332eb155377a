// Package wallclock shifts the wall clock of a running process.
//
// Time namespaces can't shift the wall clock, and a static Go binary ignores LD_PRELOAD. But such a binary reads the
// time by calling clock_gettime in the vDSO, a small library that Linux maps into each process. So Shift redirects that
// function in the process's private copy of the vDSO.
package wallclock

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

// Unsupported says why Shift can't work on this machine, or returns nil.
func Unsupported() error {
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		return errors.New("it works only on Linux on amd64")
	}
	_, err := clockEntry()
	return err
}

// Shift sets the difference between the wall clock of a child process and the real time, in whole seconds.
func Shift(pid int, offset time.Duration) error {
	if err := Unsupported(); err != nil {
		return err
	}

	entry, _ := clockEntry()
	mem, start, end, err := openVDSO(fmt.Sprint(pid), os.O_WRONLY)
	if err != nil {
		return err
	}
	defer mem.Close()

	// The replacement asks the kernel for the time, and adds the offset if the caller wants the wall clock.
	code := slices.Concat([]byte{
		0xb8, 228, 0, 0, 0, // mov eax, SYS_clock_gettime
		0x0f, 0x05, // syscall
		0x85, 0xff, // test edi, edi: CLOCK_REALTIME is 0
		0x75, 0x07, // jnz to ret
		0x48, 0x81, 0x06, // add qword [rsi], seconds
	}, binary.LittleEndian.AppendUint32(nil, uint32(offset/time.Second)), []byte{
		0xc3, // ret
	})
	at := end - 32 // in the padding of the last page
	const jumpSize = 5
	jump := binary.LittleEndian.AppendUint32([]byte{0xe9}, uint32(at-(start+entry+jumpSize)))

	// The process keeps running, so the code must be there before the jump to it.
	if _, err = mem.WriteAt(code, at); err == nil {
		_, err = mem.WriteAt(jump, start+entry)
	}
	return err
}

// clockEntry returns the offset of clock_gettime in the vDSO. The offset is the same in all processes.
var clockEntry = sync.OnceValues(func() (int64, error) {
	mem, start, end, err := openVDSO("self", os.O_RDONLY)
	if err != nil {
		return 0, err
	}
	defer mem.Close()

	library, err := elf.NewFile(io.NewSectionReader(mem, start, end-start))
	if err != nil {
		return 0, fmt.Errorf("read the vDSO: %w", err)
	}

	symbols, err := library.DynamicSymbols()
	for _, s := range symbols {
		if s.Name == "__vdso_clock_gettime" {
			return int64(s.Value - library.Progs[0].Vaddr), nil
		}
	}
	return 0, errors.Join(errors.New("the vDSO has no clock_gettime"), err)
})

// openVDSO opens the memory of a process, and returns the addresses of its vDSO.
func openVDSO(process string, flag int) (mem *os.File, start, end int64, err error) {
	// A process that was just started may not have its vDSO yet.
	for range 100 {
		maps, err := os.ReadFile("/proc/" + process + "/maps")
		if err != nil {
			return nil, 0, 0, err
		}
		for line := range strings.Lines(string(maps)) {
			if _, err := fmt.Sscanf(line, "%x-%x", &start, &end); err == nil && strings.HasSuffix(line, "[vdso]\n") {
				mem, err = os.OpenFile("/proc/"+process+"/mem", flag, 0)
				return mem, start, end, err
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	return nil, 0, 0, fmt.Errorf("process %s has no vDSO", process)
}
