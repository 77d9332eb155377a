package suite

import (
	"crypto/rand"
	"encoding/json"
	"io"
	"os"
	"strings"
	"sync"

	"chorale/internal/installed"
	"chorale/internal/must"
)

// pythonDriver sends calls to testdata/driver.py.
type pythonDriver struct {
	*settings
	stdin io.Writer
	calls sync.Map // from the ID to a chan pythonEvent
	ended chan struct{}
}

type pythonCall struct {
	ID, Name, Publisher    string
	Topic, Payload, Header []byte // JSON strings can't hold all invalid topics
	Unchanged              string
	Since                  uint64
	Publishing             publishing
	Reading                reading
	Consuming              consuming
}

type pythonEvent struct {
	event
	ID   string
	More bool
}

func dialPython(s *settings, mode string) driver {
	installed.Python(s.t)
	options, err := json.Marshal(map[string]any{
		"token": s.token, "tls_ca": s.tls.CA, "tls_cert": s.tls.Cert, "tls_key": s.tls.Key,
		"connect_timeout": patience.Seconds(),
	})
	must.OK(s.t, err)
	cmd := s.command("python3", append([]string{"-B", "testdata/driver.py", mode, string(options)}, s.http...)...)
	cmd.Env, cmd.Stderr = append(cmd.Env, "PYTHONPATH=../python"), os.Stderr
	d := &pythonDriver{settings: s, ended: make(chan struct{})}
	d.stdin, err = cmd.StdinPipe()
	must.OK(s.t, err)
	stdout, err := cmd.StdoutPipe()
	must.OK(s.t, err)
	must.OK(s.t, cmd.Start())
	go func() {
		defer close(d.ended)
		eachLine(stdout, d.dispatch)
		cmd.Wait()
	}()
	return d
}

func (d *pythonDriver) dispatch(line string) {
	var e pythonEvent
	if err := json.Unmarshal([]byte(line), &e); err != nil {
		panic(err)
	}
	if events, ok := d.calls.Load(e.ID); ok {
		events.(chan pythonEvent) <- e
	} else if strings.Contains(e.Text, "next node") || !strings.Contains(e.Text, "quota") {
		d.outage.Store(true)
	} else {
		d.throttled.Store(true)
	}
}

func (d *pythonDriver) call(c pythonCall, report func(event)) event {
	events := make(chan pythonEvent, 100)
	c.ID = rand.Text()
	d.calls.Store(c.ID, events)
	json.NewEncoder(d.stdin).Encode(c) // it fails only if the process has ended
	for {
		select {
		case e := <-events:
			if !e.More {
				return e.event
			}
			report(e.event)
		case <-d.ended:
			return event{Kind: unexpected, Text: "Python has ended"}
		}
	}
}

func (d *pythonDriver) publisher(o publishing) func(message) event {
	id := rand.Text()
	return func(m message) event {
		return d.call(pythonCall{
			Name: "publish", Publisher: id, Publishing: o, Topic: []byte(m.Topic), Payload: m.Payload, Header: m.Header,
			Unchanged: m.Unchanged, Since: m.Since,
		}, nil)
	}
}

func (d *pythonDriver) subscribe(o reading, report func(event)) event {
	return d.call(pythonCall{Name: "subscribe", Topic: []byte(o.Filter), Reading: o}, report)
}

func (d *pythonDriver) latest(topic string) event {
	return d.call(pythonCall{Name: "latest", Topic: []byte(topic)}, nil)
}
