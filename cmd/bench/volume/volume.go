// Package volume counts a server's reads from the disk, and limits them or its writes as a cloud volume does. It uses
// a control group, and so needs Linux and root. A limit adds no latency, so a real volume is harsher.
package volume

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// bytesPerSecond goes with each limit. Together with 3,000 reads, it is the baseline of Amazon's gp3.
const bytesPerSecond = 125 << 20

// controller has the files of one version of control groups. The formats take the device and the limit.
type controller struct {
	root                   string
	readsFile, readsFormat string
	bytesFile, bytesFormat string
	countFile, countRegexp string

	writesFile, writesFormat string
}

var (
	version1 = controller{
		root:      "/sys/fs/cgroup/blkio",
		readsFile: "blkio.throttle.read_iops_device", readsFormat: "%s %d",
		bytesFile: "blkio.throttle.read_bps_device", bytesFormat: "%s %d",
		countFile: "blkio.throttle.io_serviced", countRegexp: `(?m)^%s Read (\d+)`,
		writesFile: "blkio.throttle.write_bps_device", writesFormat: "%s %d",
	}
	version2 = controller{
		root:      "/sys/fs/cgroup",
		readsFile: "io.max", readsFormat: "%s riops=%d",
		bytesFile: "io.max", bytesFormat: "%s rbps=%d",
		countFile: "io.stat", countRegexp: `(?m)^%s .*rios=(\d+)`,
		writesFile: "io.max", writesFormat: "%s wbps=%d",
	}
)

// During calls measure, and returns how many reads a process and its children have made from the disk of dir meanwhile.
// It allows them iops reads per second. If iops is 0, there is no limit, and the count is 0 if it isn't available.
func During(pid int, dir string, iops int, measure func() error) (reads uint64, err error) {
	g := newGroup()
	defer g.remove()

	err = g.create(pid, dir, iops)
	if err != nil && iops > 0 {
		return 0, fmt.Errorf("limit the disk of %s: %w: run as root, on a local disk, or leave out -iops", dir, err)
	}
	counts := err == nil

	if err := measure(); err != nil || !counts {
		return 0, err
	}
	return g.reads()
}

// LimitWrites calls measure, and meanwhile lets each of the processes write 125 MiB per second to the disk of dir. In
// version 1 of control groups, the limit covers what a process syncs, but not what the kernel writes by itself.
func LimitWrites(pids []int, dir string, measure func() error) error {
	for _, pid := range pids {
		g := newGroup()
		defer g.remove()

		err := g.create(pid, dir, 0)
		if err == nil {
			err = write(g.dir, g.writesFile, fmt.Sprintf(g.writesFormat, g.device, bytesPerSecond))
		}
		if err != nil {
			return fmt.Errorf("limit the writes to the disk of %s: %w: run as root, on a local disk", dir, err)
		}
	}
	return measure()
}

// group is a control group.
type group struct {
	controller
	dir    string // empty until it exists
	device string // such as 254:0
}

func newGroup() *group {
	if _, err := os.Stat(version1.root); err != nil {
		return &group{controller: version2}
	}
	return &group{controller: version1}
}

func (g *group) create(pid int, dataDir string, iops int) (err error) {
	g.device, err = diskOf(dataDir)
	if err != nil {
		return err
	}
	g.dir, err = os.MkdirTemp(g.root, "chorale-bench-")
	if err != nil {
		return err
	}

	if iops > 0 {
		err = write(g.dir, g.bytesFile, fmt.Sprintf(g.bytesFormat, g.device, bytesPerSecond))
	} else {
		iops = 10_000_000 // version 1 counts only if there is a limit
	}
	if err := errors.Join(err, write(g.dir, g.readsFile, fmt.Sprintf(g.readsFormat, g.device, iops))); err != nil {
		return err
	}

	children, err := exec.Command("pgrep", "-P", strconv.Itoa(pid)).Output()
	if errors.Is(err, exec.ErrNotFound) { // it also fails if there are no children
		return err
	}
	return move(g.dir, fmt.Sprintln(pid)+string(children))
}

func (g *group) reads() (uint64, error) {
	text, err := os.ReadFile(filepath.Join(g.dir, g.countFile))
	count := regexp.MustCompile(fmt.Sprintf(g.countRegexp, g.device)).FindSubmatch(text)
	if count == nil {
		return 0, err
	}
	return strconv.ParseUint(string(count[1]), 10, 64)
}

// remove ignores errors, since a group that stays behind does no harm once its processes have ended.
func (g *group) remove() {
	if g.dir == "" {
		return
	}
	pids, _ := os.ReadFile(filepath.Join(g.dir, "cgroup.procs"))
	_ = move(g.root, string(pids))
	_ = os.Remove(g.dir)
}

// move puts processes into a group. Their IDs are separated by white space.
func move(group, pids string) (err error) {
	for pid := range strings.FieldsSeq(pids) {
		err = errors.Join(err, write(group, "cgroup.procs", pid))
	}
	return err
}

func write(group, file, text string) error {
	return os.WriteFile(filepath.Join(group, file), []byte(text), 0)
}

// diskOf returns the device numbers of the disk that has a directory. Limits apply to a disk, not to a partition.
func diskOf(dir string) (string, error) {
	device, err := exec.Command("stat", "--format", "%Hd:%Ld", dir).Output()
	if err != nil {
		return "", fmt.Errorf("stat: %w", err)
	}

	info := "/sys/dev/block/" + strings.TrimSpace(string(device))
	if _, err := os.Stat(info + "/partition"); err == nil {
		info += "/.."
	}
	device, err = os.ReadFile(info + "/dev")
	return strings.TrimSpace(string(device)), err
}
