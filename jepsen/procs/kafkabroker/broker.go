// Package kafkabroker runs a real Kafka broker on loopback, for tests and benchmarks. It needs Java 25, and Maven to
// download the libraries that pom.xml names.
package kafkabroker

import (
	"context"
	_ "embed"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chorale/client/java/javatest"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

//go:embed pom.xml
var pom []byte

// QuickStart are flags for a JVM that starts soon and uses little CPU time, but never gets fast.
var QuickStart = []string{"-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"}

// settings are for a single broker that is its own controller (KRaft).
const settings = `process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://%[1]s,CONTROLLER://%[2]s
advertised.listeners=PLAINTEXT://%[1]s
controller.listener.names=CONTROLLER
controller.quorum.voters=1@%[2]s
log.dirs=%[3]s
auto.create.topics.enable=false
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
`

// Broker is the only broker of a cluster. Use it from one goroutine.
type Broker struct {
	Address string   // for clients; it stays the same after a restart
	LogFile string   // has the warnings of all runs
	Flags   []string // for the JVM; QuickStart by default

	classPath, config string
	process           *exec.Cmd
	exited            chan struct{}
}

// New prepares a broker that keeps its files in the directory dir. More settings have the form name=value.
func New(dir string, more ...string) (*Broker, error) {
	addresses, err := procs.FreePorts(2)
	if err != nil {
		return nil, err
	}
	b := &Broker{
		Address: addresses[0], LogFile: filepath.Join(dir, "broker.log"), Flags: QuickStart,
		config: filepath.Join(dir, "broker.properties"),
	}

	if err := os.WriteFile(filepath.Join(dir, "pom.xml"), pom, 0o600); err != nil {
		return nil, err
	}
	b.classPath, err = javatest.Libraries(dir)
	if err != nil {
		return nil, err
	}

	config := fmt.Sprintf(settings, addresses[0], addresses[1], filepath.Join(dir, "data")) + strings.Join(more, "\n")
	if err := os.WriteFile(b.config, []byte(config), 0o600); err != nil {
		return nil, err
	}
	format := b.java("kafka.tools.StorageTool", "format", "--cluster-id", "Y2hvcmFsZS1jb21wYXJlMQ", "--config", b.config)
	if out, err := format.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("format the broker's directory: %w\n%s", err, out)
	}
	return b, nil
}

func (b *Broker) java(args ...string) *exec.Cmd {
	common := []string{"-classpath", b.classPath, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	return exec.Command("java", slices.Concat(b.Flags, common, args)...)
}

// Start starts the broker, and waits until it accepts connections. Call Kill afterwards, even after an error.
func (b *Broker) Start(ctx context.Context) error {
	log, err := os.OpenFile(b.LogFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	process, exited := b.java("kafka.Kafka", b.config), make(chan struct{})
	process.Stdout, process.Stderr = log, log
	if err := process.Start(); err != nil {
		return err
	}
	b.process, b.exited = process, exited
	go func() {
		defer close(exited)
		_ = process.Wait() // the log has the reason
	}()

	wait.Until(ctx, 100*time.Millisecond, func() bool {
		conn, err := net.Dial("tcp", b.Address)
		if err == nil {
			conn.Close()
		}
		return err == nil || wait.Closed(exited)
	})
	if wait.Closed(exited) {
		return fmt.Errorf("the broker has exited: see %s", b.LogFile)
	}
	return ctx.Err()
}

// Kill ends the broker with SIGKILL, if it runs. Its files stay.
func (b *Broker) Kill() {
	if b.process != nil {
		_ = b.process.Process.Kill() // it may have exited
		<-b.exited
	}
}
