// Command compare runs the same workload on three-node clusters of Chorale and NATS JetStream, and reports medians
// and ratios. Chorale always syncs a message on a majority of the nodes before it acknowledges the message. JetStream
// does that only with "sync_interval: always". The command is a separate module, so that Chorale doesn't depend on
// the other systems.
// The scenario mqtt also measures Mosquitto, which is one node and doesn't sync.
// The scenario crowd compares single servers of Chorale, JetStream and PostgreSQL.
// The scenarios catch-up and fan-out compare single servers of Chorale, JetStream and core NATS, which stores nothing.
// The scenario entities compares three nodes of Chorale with one server of PostgreSQL.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// scenarioTimeout limits one scenario on one system. The time for its load phases (at most six) is added to this limit.
const scenarioTimeout = 10 * time.Minute

func main() {
	log.SetFlags(log.Ltime)
	if description := os.Getenv(publisherVariable); description != "" {
		if err := runPublisher(description); err != nil {
			log.Fatal(err)
		}
		return
	}

	scenarios := flag.String("scenarios", "publish,live,recover,groups,failover,idle,mqtt",
		"what to compare, separated by commas; there are also silence, crowd, catch-up, fan-out and entities")
	systems := flag.String("systems", "chorale,nats,js-fsync,js,js-batch,js-republish,mosquitto,postgres",
		"systems to compare, separated by commas")
	rounds := flag.Int("rounds", 3, "number of rounds; the report shows the medians")
	busy := flag.Duration("for", 5*time.Second, "duration of each load")
	total := flag.Int("messages", 3_000_000, "messages to store in recover, crowd and entities")
	backlog := flag.Int("backlog", 500_000, "messages for each group")
	scale := flag.Float64("scale", 1, "in catch-up and fan-out, multiply the clients and the rate by this")
	only := flag.String("only", "",
		"in publish, live, recover, groups, mqtt and entities, run only the loads whose name contains this")
	binary := flag.String("chorale", "../../../bin/chorale", "the binary to compare")
	var c crowd
	c.flags()
	flag.Parse()

	if c.loadOnly && c.work == "" {
		log.Fatal("-load-only would keep nothing: add -work DIR")
	}
	if *backlog < 1 {
		log.Fatal("-backlog must be at least 1")
	}

	if err := compare(strings.Split(*scenarios, ","), strings.Split(*systems, ","), *rounds, *binary,
		run{busy: *busy, total: *total, backlog: *backlog, scale: *scale, seed: 1, only: *only}, c); err != nil {
		log.Fatal(err)
	}
}

// compare runs the scenarios and prints the table. The systems take turns within each round, so that other load on the
// machine affects them equally.
func compare(scenarios, systems []string, rounds int, binary string, r run, c crowd) error {
	if _, err := os.Stat(binary); err != nil {
		return fmt.Errorf("%w (run make build first)", err)
	}

	dir, err := os.MkdirTemp("", "compare")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := os.Chmod(dir, 0o711); err != nil { // PostgreSQL may run as another user
		return err
	}

	c.work = cmp.Or(c.work, dir)
	c.tools = dir
	c.binary = binary
	c.messages = uint64(r.total)
	if err := os.MkdirAll(c.work, 0o755); err != nil {
		return err
	}

	all := brokers(dir, binary)
	for _, name := range systems {
		if all[name] == nil && crowdSystems[name] == "" && busySystems[name] == "" {
			return fmt.Errorf("unknown system %q", name)
		}
	}
	systems = slices.DeleteFunc(systems, func(name string) bool {
		return !slices.ContainsFunc(scenarios, func(scenario string) bool { return takesPart(name, scenario) })
	})

	if err := build(dir, slices.Concat(systems, scenarios)); err != nil {
		return err
	}
	if i := slices.Index(systems, "mosquitto"); i >= 0 && findMosquitto() == "" {
		log.Print("SKIPPED mosquitto, because it isn't installed")
		systems = slices.Delete(systems, i, i+1)
	}

	results := newResults(systems)
	var failures []error // a system that gives up under a load doesn't end the comparison
	for _, scenario := range scenarios {
		for round := range rounds {
			for _, name := range systems {
				if !takesPart(name, scenario) {
					continue
				}

				r.broker = all[name]
				r.system, _ = r.broker.(system)
				log.Printf("%s, round %d of %d: %s", scenario, round+1, rounds, name)
				r.add = func(what string, value float64) {
					log.Printf("  %s = %s", what, format(value))
					results.add(name, what, value)
				}

				switch scenario {
				case "crowd":
					err = c.run(context.Background(), name, r.add)
				case "catch-up", "fan-out":
					err = r.busyCrowd(scenario, name, binary, dir)
				case "entities":
					err = r.entities(name, binary, filepath.Join(dir, "orders"))
				default:
					err = r.scenario(scenario, filepath.Join(dir, "cluster"))
				}
				if err != nil {
					log.Printf("  FAILED: %v", err)
					failures = append(failures, fmt.Errorf("%s, %s: %w", scenario, name, err))
				}
			}
		}
	}

	if c.plot != "" {
		failures = append(failures, c.writePlot(results))
	}
	failures = append(failures, results.writeTable(os.Stdout))
	if slices.ContainsFunc(scenarios, isBusy) {
		printBusyNotes(systems)
	}
	return errors.Join(failures...)
}

// takesPart reports whether a system is measured in a scenario.
func takesPart(system, scenario string) bool {
	if scenario == "crowd" {
		return crowdSystems[system] != ""
	}
	if isBusy(scenario) {
		return busySystems[system] != ""
	}
	if scenario == "entities" {
		return system == "chorale" || system == "postgres"
	}
	switch system {
	case "postgres", "nats", "js-republish":
		return false
	case "js-batch":
		return scenario == "publish" // js-batch differs from js only in how it publishes
	case "mosquitto":
		return scenario == "mqtt"
	}
	return true
}

// build builds the programs that the named systems and scenarios need.
func build(dir string, names []string) error {
	for _, p := range []struct{ prefix, file, pkg string }{
		{"js", "nats-server", "github.com/nats-io/nats-server/v2"},
		{"nats", "nats-server", "github.com/nats-io/nats-server/v2"},
		{"crowd", "history", "chorale/cmd/bench/history"},
	} {
		if !slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, p.prefix) }) {
			continue
		}
		if out, err := exec.Command("go", "build", "-o", filepath.Join(dir, p.file), p.pkg).CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w\n%s", p.pkg, err, out)
		}
	}
	return nil
}

// brokers returns the systems by name. dir has the programs that build makes.
func brokers(dir, binary string) map[string]broker {
	natsServer := filepath.Join(dir, "nats-server")
	return map[string]broker{
		"chorale":   &chorale{binary: binary},
		"js-fsync":  &jetStream{binary: natsServer, fsync: true},
		"js":        &jetStream{binary: natsServer},
		"js-batch":  &jetStream{binary: natsServer, batch: true},
		"mosquitto": &mosquitto{},
	}
}

// scenario runs a scenario on a new cluster.
func (r run) scenario(name, dir string) error {
	work := map[string]func(context.Context) error{
		"publish": r.publish, "live": r.live, "recover": r.recover, "failover": r.failover, "idle": r.idle,
		"silence": r.silence, "groups": r.groups, "mqtt": func(ctx context.Context) error { return r.mqtt(ctx, dir) },
	}[name]
	if work == nil {
		return fmt.Errorf("unknown scenario %q", name)
	}

	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout+6*r.busy)
	defer cancel()
	defer r.broker.Stop()
	if name != "mqtt" { // only that scenario turns on MQTT
		if err := r.Start(ctx, dir); err != nil {
			return err
		}
	}
	return work(ctx)
}
