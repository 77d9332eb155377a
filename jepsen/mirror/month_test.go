package mirror

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/disk"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/jepsen/devices"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
	"chorale/jepsen/remains"
	"chorale/node/mqtt/packet"
)

var monthLength = flag.Duration("month", 0, "run TestMonth for this long; it erases 100 customers per minute")

const (
	days        = 30
	visitEvery  = 600 * time.Millisecond // one more customer comes, and is erased soon
	regulars    = 40                     // the customers who stay
	badMessages = 10
	// marker is in the names and payloads of all customers who are erased, and of no others.
	marker = "QZ-erased"
)

var (
	services = []string{"billing", "loyalty"}
	workers  = []string{"go", "python"}
	// Release n of the workers has slotsOfRelease[n] slots, and reads kinds[:n+1]. The services read only the first kind.
	slotsOfRelease = []int{4, 8, 3, 6}
	kinds          = []string{"orders", "refunds", "returns", "reviews"}
)

// month is the state of TestMonth.
type month struct {
	t              *testing.T
	random         *rand.Rand
	source, target site
	chorale        string
	publisher      *client.Publisher

	programs map[string]*process // none of them may end by itself
	former   []*process          // the workers of the previous release
	release  int
	down     *procs.Node
	visitors []visitor // those who aren't erased yet

	published, erased int
	want              map[string][]string // the payloads of the regulars' inputs and outputs, by topic
	wantRetained      map[string][]string
}

// visitor is a customer who will be erased.
type visitor struct {
	root   string
	device *devices.Conn // with a will, or nil
}

// TestMonth runs a shop with default options: two services, a group in Go and one in Python, a mirror, MQTT devices and
// a nightly export. Customers are erased, workers get other slots and filters, and processes are killed. No program may
// need a person, except one command for each bad message. In the end, both clusters must have each output exactly once,
// and no trace of an erased customer.
func TestMonth(t *testing.T) {
	if *monthLength == 0 {
		t.Skip("slow: use -month 10m")
	}
	m := openShop(t)
	start, visits, visit := time.Now(), int(*monthLength/visitEvery), 0
	for day := 1; day <= days; day++ {
		morning := time.Now()
		m.disturb(day)
		for ; visit < visits*day/days; visit++ {
			time.Sleep(time.Until(start.Add(time.Duration(visit) * visitEvery)))
			m.visit(visit)
			m.eraseAllBut(m.random.IntN(20))
		}
		m.night(day, morning)
		t.Logf("day %d after %.0f s: %d inputs, %d erasures", day, time.Since(start).Seconds(), m.published, m.erased)
	}
	m.visit(visit * 5)
	m.await("the marker in the files, which shows that the search works", func(context.Context) error {
		if len(m.source.traces()) == 0 || len(m.target.traces()) == 0 {
			return errors.New("it is missing")
		}
		return nil
	})
	m.eraseAllBut(0)
	m.awaitOutputs()
	for i := range badMessages {
		m.skipBadMessage(slices.Concat(workers, services)[i%4])
	}
	m.awaitOutputs()
	m.awaitErasures()
	if found := append(m.source.traces(), m.target.traces()...); len(found) > 0 {
		t.Errorf("these files have an erased customer: %s", found)
	}
	m.awaitOutputs()
	t.Logf("checked after %.0f s: %d inputs, %d erasures, %d skips",
		time.Since(start).Seconds(), m.published, m.erased, badMessages)
}

func openShop(t *testing.T) *month {
	m := &month{
		t: t, random: rand.New(rand.NewPCG(*seed, 2)), programs: map[string]*process{},
		want: map[string][]string{}, wantRetained: map[string][]string{},
	}
	m.source, m.target, m.chorale = startSitesWith(t, procstest.Options{MQTT: true})
	var err error
	m.publisher, err = m.source.client.Publisher(client.PublisherOptions{})
	must(t, err)
	for _, name := range slices.Concat(services, workers, []string{"mirror"}) {
		m.start(name)
	}
	m.awaitRelease()
	return m
}

// start runs the current release of a program.
func (m *month) start(name string) {
	var filters, web []string
	for _, kind := range kinds[:m.release+1] {
		filters = append(filters, "shop/c/*/"+kind)
	}
	for _, n := range m.source.Nodes {
		web = append(web, n.HTTP)
	}
	worker := append([]string{name, strconv.Itoa(slotsOfRelease[m.release])}, filters...)
	var args []string
	switch name {
	case "mirror":
		args = []string{m.chorale, "mirror", "shop/copy", "shop/**", "--source", m.source.near, "--target", m.target.far}
	case "python":
		args = append([]string{
			"env", "PYTHONPATH=../../client/python", "python3", "-B", "testdata/worker.py", strings.Join(web, ","),
		}, worker...)
	case "go":
		args = append([]string{os.Args[0], "shop", m.source.near}, worker...)
	default:
		args = []string{os.Args[0], "shop", m.source.near, name, "0", filters[0]}
	}
	m.programs[name] = startProcess(m.t, args[0], args[1:]...)
}

// disturb begins a day with a fault or a deploy.
func (m *month) disturb(day int) {
	switch day % 3 {
	case 0:
		name := slices.Sorted(maps.Keys(m.programs))[day/3%len(m.programs)]
		m.programs[name].kill()
		m.start(name)
	case 1:
		s := []site{m.source, m.source, m.target}[day/3%3]
		m.down = s.Nodes[m.random.IntN(len(s.Nodes))]
		if day%2 == 0 {
			m.await("a leader", func(ctx context.Context) (err error) {
				m.down, err = s.Leader(ctx)
				return err
			})
		}
		must(m.t, m.down.Kill())
	}
	if day%8 == 0 {
		for range regulars { // the groups are busy while they change
			m.publish(m.regular(), m.kind(), "rush")
		}
		m.release++
		for _, name := range workers {
			m.former = append(m.former, m.programs[name])
			m.start(name)
		}
		m.awaitRelease()
	}
}

// awaitRelease waits until the groups have their new filters, which begin at the end of the stream.
func (m *month) awaitRelease() {
	for _, name := range workers {
		m.await("the new release of "+name, func(ctx context.Context) error {
			g, err := m.source.client.Group(ctx, "shop/"+name)
			if err == nil && (len(g.Filters) != m.release+1 || len(g.Slots) != slotsOfRelease[m.release]) {
				err = fmt.Errorf("it has %s and %d slots", g.Filters, len(g.Slots))
			}
			return err
		})
	}
}

// night exports the day, and ends its fault or its deploy.
func (m *month) night(day int, morning time.Time) {
	m.command(m.source, "export", "shop/**", "--from", morning.Format(time.RFC3339),
		"--file", filepath.Join(m.t.TempDir(), "day.jsonl"))
	if m.down != nil {
		must(m.t, m.down.Start())
		m.await("the restarted node", func(ctx context.Context) error { return m.down.AwaitReady(ctx, 0) })
		m.down = nil
	}
	m.supervise()
	for _, p := range m.former {
		must(m.t, p.Process.Signal(syscall.SIGTERM))
	}
	m.former = nil
	if day%6 == 0 {
		m.await("a batch of erasures", m.beginErasures)
	}
}

// beginErasures stands for the day that passes between two batches.
func (m *month) beginErasures(ctx context.Context) error {
	return errors.Join(m.source.client.Admin().BeginErasures(ctx), m.target.client.Admin().BeginErasures(ctx))
}

func (m *month) regular() string { return fmt.Sprintf("shop/c/%d", m.random.IntN(regulars)) }

func (m *month) kind() string { return kinds[m.random.IntN(m.release+1)] }

// visit lets a new customer and some regulars publish. Every fifth time, they also use devices.
func (m *month) visit(number int) {
	v := visitor{root: fmt.Sprintf("shop/c/%d-%s", number, marker)}
	if number%5 == 0 {
		will := &packet.Will{Topic: v.root + "/device", Payload: []byte(marker), Retain: true}
		v.device = m.retain(will.Topic, marker, will)

		name, value := fmt.Sprintf("shop/devices/%d", m.random.IntN(8)), ""
		delete(m.wantRetained, topic.Retained(name))
		if m.random.IntN(3) > 0 {
			value = strconv.Itoa(number)
			m.wantRetained[topic.Retained(name)] = []string{value}
		}
		m.retain(name, value, nil).Close()
	}
	for _, kind := range []string{kinds[0], m.kind()} {
		m.publish(m.regular(), kind, strconv.Itoa(m.published))
		m.publish(v.root, kind, marker)
	}
	m.visitors = append(m.visitors, v)
}

// retain connects a new device, which publishes a retained message.
func (m *month) retain(name, payload string, will *packet.Will) (conn *devices.Conn) {
	m.await("a device", func(ctx context.Context) error {
		raw, err := net.Dial("tcp", m.source.Nodes[m.random.IntN(len(m.source.Nodes))].MQTT)
		if err != nil {
			return err
		}
		hello := &packet.Connect{Version: packet.V311, ClientID: fmt.Sprint(m.random.Uint32()), CleanStart: true, Will: will}
		if conn, _, err = devices.Connect(ctx, raw, hello); err != nil {
			return err
		}
		p := &packet.Publish{QoS: 1, ID: 1, Retain: true, Topic: name, Payload: []byte(payload)}
		if err = errors.Join(conn.SetDeadline(time.Now().Add(patience)), conn.Send(p)); err == nil {
			_, err = devices.Expect[*packet.Ack](conn)
		}
		if err != nil {
			conn.Close()
		}
		return err
	})
	return conn
}

// publish stores an input, and notes which outputs it must have.
func (m *month) publish(customer, kind, payload string) {
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	input := customer + "/" + kind
	_, err := m.publisher.Publish(ctx, client.Message{Topic: input, Payload: []byte(payload)}).Wait(ctx)
	must(m.t, err)
	m.published++
	if payload == marker {
		return
	}
	m.want[input] = append(m.want[input], payload)
	for _, name := range slices.Concat(workers, services) {
		switch output := input + "/" + name; {
		case payload == badFor(name):
		case slices.Contains(workers, name):
			m.want[output] = append(m.want[output], payload)
		case kind == kinds[0]:
			m.want[output] = append(m.want[output], fmt.Sprintf("%s #%d", payload, len(m.want[output])+1))
		}
	}
}

// eraseAllBut erases random visitors, until at most the given number is left.
func (m *month) eraseAllBut(left int) {
	for len(m.visitors) > left {
		i := m.random.IntN(len(m.visitors))
		v := m.visitors[i]
		m.visitors = slices.Delete(m.visitors, i, i+1)
		m.await("an erasure", func(ctx context.Context) error {
			_, err := m.source.client.Admin().Erase(ctx, v.root+"/**")
			return err
		})
		m.erased++
		if v.device != nil {
			v.device.Close() // its will must not appear
		}
	}
}

// skipBadMessage holds up a program, and lets it go on with one command.
func (m *month) skipBadMessage(name string) {
	customer := m.regular()
	m.publish(customer, kinds[0], badFor(name))
	m.publish(customer, kinds[0], "after the bad one")
	m.await("the failure of "+name, func(ctx context.Context) error {
		_, err := m.source.client.PreviewSkip(ctx, "shop/"+name, 0)
		return err
	})
	m.command(m.source, "groups", "skip", "shop/"+name, "--yes")
}

// awaitOutputs waits until both clusters have exactly the expected messages.
func (m *month) awaitOutputs() {
	for _, s := range []site{m.source, m.target} {
		m.await("the messages of "+s.near, func(ctx context.Context) error {
			return errors.Join(s.has(ctx, "shop/c/**", client.First(), m.want),
				s.has(ctx, topic.Retained("**"), client.Latest(), m.wantRetained))
		})
	}
}

// has compares the payloads of a filter that aren't empty.
func (s site) has(ctx context.Context, filter string, from client.Start, want map[string][]string) error {
	sub, err := s.client.Subscribe(ctx, client.SubscribeOptions{Filters: []string{filter}, From: from, UntilTip: true})
	if err != nil {
		return err
	}
	defer sub.Close()
	got := map[string][]string{}
	for d, err := range sub.Messages(ctx) {
		if err != nil {
			return err
		}
		if len(d.Payload) > 0 {
			got[d.Topic] = append(got[d.Topic], string(d.Payload))
		}
	}
	for _, name := range slices.AppendSeq(slices.Sorted(maps.Keys(want)), maps.Keys(got)) {
		if !slices.Equal(got[name], want[name]) {
			return fmt.Errorf("%s has %q, want %q", name, got[name], want[name])
		}
	}
	return nil
}

// awaitErasures asks only the source, whose "done" must cover the target.
func (m *month) awaitErasures() {
	m.await("the end of the erasures", func(ctx context.Context) error {
		batches, err := m.source.client.Admin().Erasures(ctx)
		for _, b := range batches {
			if b.State != client.ErasureDone || len(b.Holds) > 0 {
				return errors.Join(fmt.Errorf("%+v", b), m.beginErasures(ctx))
			}
		}
		return err
	})
}

// traces returns the files of a cluster that have the marker, including the nodes' logs.
func (s site) traces() (files []string) {
	dir := filepath.Dir(s.Nodes[0].Dir)
	for _, name := range remains.Find(osTree(dir), ".", marker) {
		files = append(files, filepath.Join(dir, name))
	}
	return files
}

// osTree implements remains.Tree for a directory.
type osTree string

func (t osTree) List(dir string) ([]fs.FileInfo, error) { return disk.OS(string(t)).List(dir) }

func (t osTree) ReadFile(name string) ([]byte, error) {
	return os.ReadFile(filepath.Join(string(t), name))
}

// command runs a command of chorale, which must succeed at the first attempt.
func (m *month) command(s site, args ...string) {
	p := startProcess(m.t, m.chorale, append(args, "--addr", s.near)...)
	defer time.AfterFunc(patience, p.kill).Stop()
	<-p.exited
	if !p.ProcessState.Success() {
		m.t.Fatalf("chorale %s: %v\n%s", args, p.ProcessState, p.output())
	}
}

// supervise fails if a program has ended.
func (m *month) supervise() {
	for _, p := range slices.AppendSeq(slices.Clone(m.former), maps.Values(m.programs)) {
		if wait.Closed(p.exited) {
			m.t.Fatalf("%s has ended: %v\n%s", p.Args, p.ProcessState, p.output())
		}
	}
}

// await repeats try until it succeeds. It logs what takes long.
func (m *month) await(what string, try func(context.Context) error) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), patience)
	defer cancel()
	for attempt := 1; ; attempt++ {
		m.supervise()
		err := try(ctx)
		if err == nil {
			return
		}
		if attempt%40 == 0 {
			m.t.Logf("waiting for %s: %v", what, err)
		}
		if !wait.Sleep(ctx, 500*time.Millisecond) {
			for name, p := range m.programs {
				m.t.Logf("the output of %s:\n%s", name, p.output())
			}
			m.t.Fatalf("gave up waiting for %s: %v", what, err)
		}
	}
}
