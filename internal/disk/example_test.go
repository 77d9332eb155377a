package disk_test

import (
	"fmt"
	"io"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// A file from WriteFile survives a crash. If a file was only created, the seed decides. Faults are lines
// of text.
func ExampleMem() {
	m := disk.NewMem(7)
	files := m.Mount() // for one process, until the crash
	must.Do(files.MkdirAll("data"))
	must.Do(disk.WriteFile(files, "data", "kept", func(w io.Writer) error {
		_, err := io.WriteString(w, "safe and sound")
		return err
	}))
	_, err := files.Create("data/loose")
	must.Do(err)
	fmt.Println(m.Unsynced())
	m.Crash()

	_, err = files.Open("data/kept")
	fmt.Println(err)
	b, err := m.ReadFile("data/kept")
	fmt.Println(string(b), err)

	must.Do(m.Fault("on create *.tmp fail ENOSPC"))
	fmt.Println(disk.WriteFile(m.Mount(), "data", "more", func(io.Writer) error { return nil }))
	// Output:
	// [data/]
	// open data/kept: the power was lost: file already closed
	// safe and sound <nil>
	// write data/more: create data/more.tmp: no space left on device
}
