package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"chorale/jepsen/procs/kafkabroker"
)

// This file is `make bench NAME=figures`, which measures all published figures on one commit. It runs each part of
// tables.go as a comparison in a process of its own, so that a crash or a hang costs only that part.
//
// The results of a part are saved in bin/figures/COMMIT/PART.json. The tables are made from one such directory, so they
// can't mix commits.

// The files that -write changes, from the root of the repository.
const (
	readmePage     = "README.md"
	benchmarksPage = "docs/reference/benchmarks.md"
	crowdPicture   = "docs/img/crowd.svg"
)

// setup describes where figures were measured.
type setup struct {
	Commit                string
	Small                 bool
	Cores                 int
	NATS, Postgres, Kafka string // versions
	PgBouncer             string // its version; empty if there is none that the crowd can use
}

// record is the saved outcome of a part.
type record struct {
	Setup   setup
	Args    string // of the comparison
	Rounds  int
	Seconds float64
	Failure string // empty if the part has succeeded
	Results results
}

// figures has the records of one commit, by the name of their part. Parts that haven't run are missing.
type figures map[string]*record

func runFigures(args []string) error {
	f := flag.NewFlagSet("figures", flag.ExitOnError)
	names := f.String("parts", strings.Join(partNames(), ","), "measure these parts, and keep the results of the others")
	small := f.Bool("small", false, "test the command with little data and short loads; the results mean nothing")
	write := f.Bool("write", false, "write the tables into "+readmePage+" and "+benchmarksPage+", and draw the crowd")
	show := f.String("show", "", "measure nothing, and use the saved results of this `commit`")
	_ = f.Parse(args) // it exits after an error

	if *small && *write {
		return errors.New("the results of -small must not be published: remove -small or -write")
	}
	selected, err := selectParts(*names)
	if err != nil {
		return err
	}

	revision := "HEAD"
	if *show != "" {
		revision = *show
	}
	commit, err := output(exec.Command("git", "rev-parse", "--short=8", "--verify", revision+"^{commit}"))
	if err != nil {
		return err
	}
	dir := filepath.Join(repository, "bin", "figures", commit)
	if *small {
		dir += "-small"
	}

	var failures error
	if *show == "" {
		s, err := describeSetup(commit, *small)
		if err != nil {
			return err
		}
		failures = measureParts(selected, f.Args(), s, dir)
	}

	all, err := readFigures(dir)
	if err != nil {
		return errors.Join(failures, err)
	}
	fmt.Print(all.markdown())
	if *write {
		return errors.Join(failures, all.publish(repository))
	}
	return failures
}

func partNames() (names []string) {
	for _, p := range parts {
		names = append(names, p.name)
	}
	return names
}

func selectParts(names string) (selected []part, err error) {
	for name := range strings.SplitSeq(names, ",") {
		i := slices.Index(partNames(), name)
		if i < 0 {
			return nil, fmt.Errorf("unknown part %q: use %s", name, strings.Join(partNames(), ", "))
		}
		selected = append(selected, parts[i])
	}
	return selected, nil
}

// describeSetup fails if PostgreSQL is missing, or if the figures wouldn't be those of the commit.
func describeSetup(commit string, small bool) (s setup, err error) {
	// The files that -write changes have no effect on a measurement.
	changed, err := output(exec.Command("git", "-C", repository, "diff", "--name-only", "HEAD", "--", ".",
		":!"+readmePage, ":!"+benchmarksPage, ":!"+crowdPicture))
	if err != nil {
		return s, err
	}
	if changed != "" && !small {
		return s, fmt.Errorf("the figures must be those of a commit: commit the changes to these files first:\n%s", changed)
	}

	s = setup{Commit: commit, Small: small, Cores: runtime.NumCPU(), Kafka: kafkabroker.Version()}
	s.NATS, err = output(exec.Command("go", "list", "-m", "-f", "{{.Version}}", "github.com/nats-io/nats-server/v2"))
	if err != nil {
		return s, err
	}
	s.NATS = strings.TrimPrefix(s.NATS, "v")

	s.PgBouncer, _ = pgBouncerVersion() // only the crowd needs it, and says what is wrong

	version, err := output(postgresCommand("/", "postgres", "--version"))
	if err == nil {
		_, err = fmt.Sscanf(version, "postgres (PostgreSQL) %s", &s.Postgres)
	}
	if err != nil {
		return s, fmt.Errorf("find the version of PostgreSQL: %w. Install PostgreSQL", err)
	}
	return s, nil
}

// measureParts saves a record for each part, also for one that fails. The further arguments override those of each
// part, for example to add a baseline. The published tables have no column for that, so it also prints all results.
func measureParts(selected []part, further []string, s setup, dir string) (failures error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	begun := time.Now()
	for i, p := range selected {
		log.Printf("=== part %d of %d: %s, which takes about %s at full scale", i+1, len(selected), p.name, p.takes)
		r := &record{Setup: s, Args: strings.Join(append([]string{p.arguments(s.Small)}, further...), " ")}
		partBegun := time.Now()
		err := r.measure(ctx, 3*p.takes+time.Minute)
		r.Seconds = time.Since(partBegun).Seconds()
		if ctx.Err() != nil { // an interruption keeps the part's earlier record
			return errors.Join(failures, context.Cause(ctx))
		}

		if len(further) > 0 {
			failures = errors.Join(failures, r.Results.writeTable(os.Stdout))
		}

		outcome := "is done"
		if err != nil {
			outcome, r.Failure = "has FAILED", err.Error()
			failures = errors.Join(failures, fmt.Errorf("part %s: %w: see above, and repeat it with -parts", p.name, err))
		}
		failures = errors.Join(failures, writeJSON(filepath.Join(dir, p.name+".json"), r))
		log.Printf("=== %s %s after %.0f s; %s in all", p.name, outcome, r.Seconds, time.Since(begun).Round(time.Second))
	}
	return failures
}

// measure runs the comparison in a subprocess. Afterwards, none of its servers and none of its data are left.
func (r *record) measure(ctx context.Context, limit time.Duration) error {
	args := strings.Fields(r.Args)
	c, err := parseComparison(args)
	if err != nil {
		return err
	}
	r.Rounds = c.rounds

	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := newTempDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("not done after %s", limit))
	defer cancel()
	file := filepath.Join(dir, "results.json")
	cmd := exec.CommandContext(ctx, self, append(args, "-json", file)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err
	}

	err = cmd.Wait()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the process group is empty unless the comparison has crashed
	return errors.Join(context.Cause(ctx), err, readJSONFile(file, &r.Results))
}

func readJSONFile(file string, v any) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, v)
}

// readFigures fails if there is no record, or if the records have different setups.
func readFigures(dir string) (figures, error) {
	all := figures{}
	for _, p := range parts {
		r := &record{}
		switch err := readJSONFile(filepath.Join(dir, p.name+".json"), r); {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return nil, err
		case len(all) > 0 && r.Setup != all.setup():
			return nil, fmt.Errorf("part %s was measured with %+v, and others with %+v: measure them again",
				p.name, r.Setup, all.setup())
		default:
			all[p.name] = r
		}
	}

	if len(all) == 0 {
		return nil, fmt.Errorf("%s has no results", dir)
	}
	return all, nil
}

// setup returns the setup that all records have.
func (f figures) setup() setup {
	for _, r := range f {
		return r.Setup
	}
	return setup{}
}

// markdown returns the tables of the parts that have run, and the README's table.
func (f figures) markdown() string {
	blocks := f.blocks()
	text := blocks[setupBlock] + "\n"
	for _, name := range append(partNames(), summaryBlock) {
		if block := blocks[name]; block != "" {
			text += "\n## " + name + "\n\n" + block + "\n"
		}
	}
	return text
}

// publish writes the tables into the pages of a repository, and draws the crowd. It changes nothing unless all parts
// have succeeded at full scale.
func (f figures) publish(root string) error {
	blocks := f.blocks()
	if err := f.checkComplete(blocks); err != nil {
		return err
	}

	picture, err := drawCrowd(&f["crowd"].Results, limitedReads)
	if err != nil {
		return err
	}
	files := map[string][]byte{crowdPicture: picture}

	for page, names := range blocksOfPages() {
		text, err := os.ReadFile(filepath.Join(root, page))
		if err != nil {
			return err
		}
		for _, name := range names {
			text, err = replaceBlock(text, name, blocks[name])
			if err != nil {
				return fmt.Errorf("%s: %w", page, err)
			}
		}
		files[page] = text
	}

	for name, content := range files {
		if err := os.WriteFile(filepath.Join(root, name), content, 0o644); err != nil {
			return err
		}
		log.Printf("wrote %s", name)
	}
	return nil
}

// checkComplete fails unless all parts have succeeded at full scale.
func (f figures) checkComplete(blocks map[string]string) error {
	var incomplete []string
	for _, name := range partNames() {
		if f[name] == nil || f[name].Failure != "" || strings.Contains(blocks[name], notMeasured) {
			incomplete = append(incomplete, name)
		}
	}

	if f.setup().Small {
		return errors.New("the pages are unchanged, because these results are from -small")
	} else if len(incomplete) > 0 {
		return fmt.Errorf("the pages are unchanged, because commit %s lacks some results: measure them with -parts %s",
			f.setup().Commit, strings.Join(incomplete, ","))
	}
	return nil
}

func blocksOfPages() map[string][]string {
	return map[string][]string{
		readmePage:     {summaryBlock},
		benchmarksPage: append(partNames(), setupBlock),
	}
}

// replaceBlock replaces the text between two HTML comments, which a browser doesn't show.
func replaceBlock(page []byte, name, block string) ([]byte, error) {
	begin, end := "<!-- begin figures: "+name+" -->\n", "<!-- end figures: "+name+" -->\n"
	before, rest, _ := strings.Cut(string(page), begin)
	_, after, found := strings.Cut(rest, end)
	if !found {
		return nil, fmt.Errorf("the lines %q and %q are missing", begin, end)
	}
	return []byte(before + begin + "\n" + block + "\n\n" + end + after), nil
}
