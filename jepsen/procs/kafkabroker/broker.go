// Package kafkabroker runs real Kafka brokers on loopback, for tests and benchmarks. It needs Java 25, and Maven to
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
	"regexp"
	"slices"
	"strings"
	"time"

	"chorale/client/java/javatest"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

//go:embed pom.xml
var pom []byte

// Version returns the version of Kafka, such as 4.4.0.
func Version() string {
	return string(regexp.MustCompile(`kafka_.*</artifactId>\s*<version>(.*)</version>`).FindSubmatch(pom)[1])
}

// QuickStart are flags for a JVM that starts soon and uses little CPU time, but never gets fast.
var QuickStart = []string{"-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"}

// Production are the flags of Kafka's own start script. The small heap leaves the memory to the page cache.
var Production = []string{
	"-Xms1g", "-Xmx1g", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
	"-XX:+ExplicitGCInvokesConcurrent", "-XX:MaxInlineLevel=15",
}

// settings are for a broker that is also a controller (KRaft).
const settings = `process.roles=broker,controller
node.id=%[1]d
listeners=PLAINTEXT://%[2]s,CONTROLLER://%[3]s
advertised.listeners=PLAINTEXT://%[2]s
controller.listener.names=CONTROLLER
controller.quorum.voters=%[4]s
log.dirs=%[5]s
auto.create.topics.enable=false
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
`

// Broker is one process of a cluster. Use it from one goroutine.
type Broker struct {
	Address string   // for clients; it stays the same after a restart
	LogFile string   // has the warnings of all runs
	Flags   []string // for the JVM; QuickStart by default

	classPath, config string
	process           *exec.Cmd
	exited            chan struct{}
}

// New prepares the only broker of a cluster. See NewCluster.
func New(dir string, more ...string) (*Broker, error) {
	brokers, err := NewCluster(dir, 1, more...)
	if err != nil {
		return nil, err
	}
	return brokers[0], nil
}

// NewCluster prepares n brokers that keep their files in the directory dir. A broker's index is its node ID. More
// settings have the form name=value. Start the brokers concurrently, because each waits for a majority.
func NewCluster(dir string, n int, more ...string) ([]*Broker, error) {
	if err := os.WriteFile(filepath.Join(dir, "pom.xml"), pom, 0o600); err != nil {
		return nil, err
	}
	classPath, err := javatest.Libraries(dir)
	if err != nil {
		return nil, err
	}

	addresses, err := procs.FreePorts(2 * n)
	if err != nil {
		return nil, err
	}
	controllers := addresses[n:]
	var voters []string
	for id, address := range controllers {
		voters = append(voters, fmt.Sprintf("%d@%s", id, address))
	}

	var brokers []*Broker
	var formatting errgroup.Group
	for id := range n {
		path := filepath.Join(dir, fmt.Sprint("broker", id))
		b := &Broker{
			Address:   addresses[id],
			LogFile:   path + ".log",
			Flags:     QuickStart,
			classPath: classPath,
			config:    path + ".properties",
		}
		brokers = append(brokers, b)

		config := fmt.Sprintf(settings, id, b.Address, controllers[id], strings.Join(voters, ","), path)
		formatting.Go(func() error { return b.format(config + strings.Join(more, "\n")) })
	}
	return brokers, formatting.Wait()
}

// format writes the broker's configuration, and creates its data directory.
func (b *Broker) format(config string) error {
	if err := os.WriteFile(b.config, []byte(config), 0o600); err != nil {
		return err
	}

	tool := b.java("kafka.tools.StorageTool", "format", "--cluster-id", "Y2hvcmFsZS1jb21wYXJlMQ", "--config", b.config)
	if out, err := tool.CombinedOutput(); err != nil {
		return fmt.Errorf("format the broker's directory: %w\n%s", err, out)
	}
	return nil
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

// Running reports whether the broker has been started, and hasn't exited since.
func (b *Broker) Running() bool { return b.process != nil && !wait.Closed(b.exited) }

// PID returns the process ID of a running broker.
func (b *Broker) PID() int { return b.process.Process.Pid }

// Kill ends the broker with SIGKILL, if it runs. Its files stay.
func (b *Broker) Kill() {
	if b.process != nil {
		_ = b.process.Process.Kill() // it may have exited
		<-b.exited
	}
}
