package suite

import (
	"crypto/rand"
	"encoding/json"
	"io"
	"os/exec"
	"sync"
	"time"

	"chorale/internal/must"
)

// processDriver drives a client in another language. Its process, such as testdata/driver.py, reads a processCall from
// each line of its input, and writes a processEvent to each line of its output.
type processDriver struct {
	*settings
	*process
	client string // which of the process's clients it drives
}

type process struct {
	stdin io.Writer
	calls sync.Map // from the ID to a chan processEvent
	ended chan struct{}
}

// dialing has the options of a client in another language.
type dialing struct {
	Addresses        []string
	Token, TokenFile string
	CA, Cert, Key    string
	ConnectTimeout   time.Duration
	Tuning           tuning
}

func (s *settings) dialing() *dialing {
	return &dialing{
		Addresses: s.http, Token: s.token, TokenFile: s.tokenFile, CA: s.tls.CA, Cert: s.tls.Cert, Key: s.tls.Key,
		ConnectTimeout: patience, Tuning: s.tuning,
	}
}

type processCall struct {
	ID, Name               string
	Client, Publisher      string
	Topic, Payload, Header []byte // JSON strings can't hold all invalid topics
	Unchanged              string
	Since                  uint64
	Timeout                time.Duration
	Publishing             publishing
	Reading                reading
	Consuming              consuming
	Closing                closingOptions
	Control                control
	Burst                  burst
	Dialing                *dialing `json:",omitempty"`
	Sending                sending
}

type processEvent struct {
	event
	ID   string
	More bool
	// An event without an ID is a wait with this reason. Its Kind is that of the error.
	Reason string
}

func dialProcess(s *settings, cmd *exec.Cmd) driver {
	cmd.Stderr = &logs
	stdin, err := cmd.StdinPipe()
	must.OK(s.t, err)
	stdout, err := cmd.StdoutPipe()
	must.OK(s.t, err)
	must.OK(s.t, cmd.Start())

	d := &processDriver{settings: s, process: &process{stdin: stdin, ended: make(chan struct{})}}
	go func() {
		defer close(d.ended)
		eachLine(stdout, d.dispatch)
		cmd.Wait()
	}()
	return d.another(s)
}

// another creates a further client in the same process. Its waits are noted in the settings of the first one.
func (d *processDriver) another(s *settings) driver {
	other := &processDriver{settings: s, process: d.process, client: rand.Text()}
	if e := other.call(processCall{Name: "dial", Dialing: s.dialing()}, nil); e.Kind != end {
		s.t.Fatalf("dial: %s: %s", e.Kind, e.Text)
	}
	return other
}

func (d *processDriver) dispatch(line string) {
	var e processEvent
	if err := json.Unmarshal([]byte(line), &e); err != nil {
		panic(err)
	}
	switch events, ok := d.calls.Load(e.ID); {
	case ok:
		events.(chan processEvent) <- e
	case e.Reason == "quota" && e.Kind == overQuota:
		d.throttled.Store(true)
	case e.ID == "":
		d.outage.Store(true)
	}
}

func (d *processDriver) call(c processCall, report func(event)) event {
	events := make(chan processEvent, 100)
	c.ID, c.Client = rand.Text(), d.client
	d.calls.Store(c.ID, events)
	defer d.calls.Delete(c.ID)

	json.NewEncoder(d.stdin).Encode(c) // it fails only if the process has ended
	for {
		select {
		case e := <-events:
			if !e.More {
				return e.event
			}
			report(e.event)
		case <-d.ended:
			return event{Kind: unexpected, Text: "the client's process has ended"}
		case <-d.ctx.Done():
			return event{Kind: unexpected, Text: "the scenario has ended"}
		}
	}
}

func (d *processDriver) publisher(o publishing) func(message) event {
	id := rand.Text()
	return func(m message) event {
		return d.call(processCall{
			Name: "publish", Publisher: id, Publishing: o, Topic: []byte(m.Topic), Payload: m.Payload, Header: m.Header,
			Unchanged: m.Unchanged, Since: m.Since,
		}, nil)
	}
}

func (d *processDriver) create(m message) event {
	return d.call(processCall{Name: "create", Topic: []byte(m.Topic), Payload: m.Payload}, nil)
}

func (d *processDriver) publishAndClose(m message, o closingOptions, report func(event)) event {
	return d.call(processCall{Name: "close", Topic: []byte(m.Topic), Payload: m.Payload, Closing: o}, report)
}

func (d *processDriver) subscribe(o reading, report func(event)) event {
	return d.call(processCall{Name: "subscribe", Topic: []byte(o.Filter), Reading: o}, report)
}

func (d *processDriver) latest(topic string) event {
	return d.call(processCall{Name: "latest", Topic: []byte(topic)}, nil)
}
