package suite

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"

	"chorale/internal/must"
)

// cliDriver runs the chorale command.
type cliDriver struct {
	*settings
	dir   string
	files atomic.Int64
}

func dialCLI(s *settings) driver { return &cliDriver{settings: s, dir: s.t.TempDir()} }

// cliErrors recognizes errors by their exit code and text. The first match wins.
var cliErrors = []struct {
	pattern *regexp.Regexp
	kind    string
}{
	{regexp.MustCompile(`^exit status 2|too much work|can't judge`), invalid},
	{regexp.MustCompile(`denied: `), denied},
	{regexp.MustCompile(`--unchanged failed`), changed},
	{regexp.MustCompile(`add --allow-gaps|leave out --stop-at-deleted`), expired},
	{regexp.MustCompile(`fenced: `), fenced},
	{regexp.MustCompile(`a number for a different message`), numberReused},
	{regexp.MustCompile(`producer state differs`), numberGap},
	{regexp.MustCompile(`another cluster`), otherCluster},
	{regexp.MustCompile(`has lost messages|end of the stream`), outOfRange},
	{regexp.MustCompile(`has no messages`), noMessage},
	{regexp.MustCompile(`no node available|outcome unknown`), unexpected},
	{regexp.MustCompile(`quota`), overQuota},
}

var (
	// After a minute, the cluster forgets a topic without messages, and says that they "may" have expired.
	cliGap = regexp.MustCompile(
		`^chorale: messages of (.*) after seq (\d+) up to (\d+) (?:may )?(have expired|were replaced)`)
	cliDeleted = regexp.MustCompile(`^chorale: (.*) was deleted at seq (\d+)$`)
	cliWait    = regexp.MustCompile(`^chorale: (waiting|continuing)`)
)

// run runs a command, and reports its JSON objects and its warnings about gaps. It returns how the command ended.
func (d *cliDriver) run(stdin *os.File, onObject func(object), onGap func(event), name string, args ...string) event {
	cmd := d.command(d.binary, append([]string{name, "--json", "--addr", strings.Join(d.api, ","),
		"--token", d.token, "--tls-ca", d.tls.CA, "--tls-cert", d.tls.Cert, "--tls-key", d.tls.Key}, args...)...)
	out, err := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	if stdin != nil {
		cmd.Stdin = stdin
	}
	if err = cmp.Or(err, cmd.Start()); err != nil {
		return event{Kind: unexpected, Text: err.Error()}
	}
	var text string
	eachLine(io.NopCloser(out), func(line string) {
		switch m := cliGap.FindStringSubmatch(line); {
		case strings.HasPrefix(line, "{"):
			onObject(parse([]byte(line)))
		case m != nil:
			e := event{Kind: map[string]string{"have expired": gap, "were replaced": replaced}[m[4]]}
			e.Topic = m[1]
			e.Seq, _ = strconv.ParseUint(m[3], 10, 64)
			onGap(e)
		case cliDeleted.MatchString(line):
			m = cliDeleted.FindStringSubmatch(line)
			seq, _ := strconv.ParseUint(m[2], 10, 64)
			onGap(event{Kind: deleted, message: message{Topic: m[1]}, Seq: seq})
		case !cliWait.MatchString(line):
			text += "\n" + line
		case strings.Contains(line, "quota"):
			d.throttled.Store(true)
		case strings.Contains(line, "waiting"):
			d.outage.Store(true)
		}
	})
	if err = cmd.Wait(); err == nil {
		return event{Kind: end}
	}
	text = err.Error() + text
	for _, e := range cliErrors {
		if e.pattern.MatchString(text) {
			return event{Kind: e.kind, Text: text}
		}
	}
	return event{Kind: unexpected, Text: text}
}

// once runs a command that prints one object.
func (d *cliDriver) once(convert func(object) event, name string, args ...string) event {
	var o object
	if last := d.run(nil, func(printed object) { o = printed }, nil, name, args...); last.Kind != end {
		return last
	}
	return convert(o)
}

func cliAck(o object) event { return ack(o.Seq, o.Duplicate) }

// publisher keeps one command running for a named producer. Otherwise it runs one for each message.
func (d *cliDriver) publisher(o publishing) func(message) event {
	var args []string
	if o.GiveUpAfter > 0 {
		args = append(args, "--timeout", o.GiveUpAfter.String())
	}
	if o.FirstNumber > 0 {
		args = append(args, "--first-number", fmt.Sprint(o.FirstNumber))
	}
	if o.Producer == "" {
		return func(m message) event {
			rest := []string{"--", m.Topic, string(m.Payload)}
			if len(m.Header) > 0 {
				rest = append([]string{"--header", "h=" + string(m.Header)}, rest...)
			}
			if m.Unchanged != "" {
				rest = append([]string{"--unchanged", m.Unchanged, "--since", fmt.Sprint(m.Since)}, rest...)
			}
			return d.once(cliAck, "publish", append(args, rest...)...)
		}
	}
	stdin, input, err := os.Pipe()
	must.OK(d.t, err)
	d.t.Cleanup(func() { input.Close() })
	var last event
	acks := make(chan event, 100)
	go func() {
		defer close(acks)
		defer stdin.Close()
		onAck := func(o object) { acks <- cliAck(o) }
		last = d.run(stdin, onAck, nil, "publish", append(args, "--producer", o.Producer)...)
	}()
	return func(m message) event {
		fmt.Fprintf(input, "%s\t%s\n", m.Topic, m.Payload)
		if e, ok := <-acks; ok {
			return e
		}
		return last
	}
}

func (d *cliDriver) subscribe(o reading, report func(event)) event {
	file := filepath.Join(d.dir, fmt.Sprint(d.files.Add(1)))
	if o.Position != "" {
		if err := os.WriteFile(file, []byte(o.Position), 0o600); err != nil {
			return event{Kind: unexpected, Text: err.Error()}
		}
	}
	args := []string{
		"--resume", file,
		fmt.Sprint("--until-tip=", o.UntilTip), fmt.Sprint("--allow-gaps=", o.AllowGaps), "--where", o.Where,
		"--where-errors", cmp.Or(o.WhereErrors, "fail"),
		fmt.Sprint("--stop-at-deleted=", o.StopAtDeleted), "--",
	}
	last := d.run(nil, func(o object) { report(o.delivery()) }, report, "subscribe", append(args, o.filters()...)...)
	position, _ := os.ReadFile(file)
	last.Position = strings.TrimSpace(string(position))
	return last
}

func (d *cliDriver) latest(topic string) event { return d.once(object.delivery, "get", "--", topic) }
