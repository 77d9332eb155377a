// Long runs a week of a cluster's life in a few hours: three packaged nodes with TLS, tokens and an S3 server, under
// mixed load, with a rolling restart, a replaced node and a time of faults. It fails if a client loses a message, if an
// erasure leaves a trace, if a resource grows, or if a warning or an alert has no planned cause. It needs Linux. Run it
// with "make long". Arguments after "--" go to the nodes.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

type options struct {
	duration                  time.Duration
	deb, binary               string
	versitygw, alerts, output string
	rate                      int
	plant, keep               bool
	nodeFlags                 []string
}

func main() {
	var o options
	flag.DurationVar(&o.duration, "for", 2*time.Hour, "how long the load runs; the schedule and the sizes scale with it")
	flag.StringVar(&o.deb, "deb", "", "the Debian package `file` with the binary and the configuration")
	flag.StringVar(&o.binary, "chorale", "", "test this `binary` instead of a package")
	flag.StringVar(&o.versitygw, "versitygw", "bin/tools/versitygw", "the S3 server's `binary`; empty for a directory")
	flag.StringVar(&o.alerts, "alerts", "deploy/monitoring/alerts.yaml", "`file` with the alert rules; empty for none")
	flag.StringVar(&o.output, "out", "bin/long-runs", "each run gets a directory below this `directory`")
	flag.IntVar(&o.rate, "rate", 400, "bulk messages of 1 KiB per second")
	flag.BoolVar(&o.plant, "plant", false, "lose, repeat and swap a message, to show that every reader notices")
	flag.BoolVar(&o.keep, "keep", false, "keep the data of a run that has passed")
	flag.Parse()
	o.nodeFlags = flag.Args()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "long:", err)
		os.Exit(1)
	}
}

func (o options) check() error {
	switch {
	case (o.deb == "") == (o.binary == ""):
		return errors.New("pass either -deb or -chorale")
	case o.duration < time.Minute:
		return errors.New("-for must be at least 1m")
	case o.rate < bulkSources*ticksPerSecond:
		return fmt.Errorf("-rate must be at least %d", bulkSources*ticksPerSecond)
	}
	return nil
}

func run(o options) error {
	if err := o.check(); err != nil {
		return err
	}
	dir, err := filepath.Abs(filepath.Join(o.output, time.Now().Format("20060102-150405")))
	if err != nil {
		return err
	}
	interrupted, restore := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer restore()
	context.AfterFunc(interrupted, restore) // a second signal ends the process

	r := newRig(o, dir)
	result, err := r.run(interrupted)
	if err != nil {
		return fmt.Errorf("%w\nThe logs are in %s", err, dir)
	}
	if err := result.save(dir); err != nil {
		return err
	}
	fmt.Printf("\n%s\nThe report, the plot and the logs are in %s\n", result.text(), dir)
	if !result.Passed {
		return errors.New("the run hasn't passed")
	}
	if o.keep {
		return nil
	}
	return os.RemoveAll(r.data)
}
