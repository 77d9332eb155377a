// Package http tests the programs for Java.
package http

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/node/choraletest"
)

const topic = "sms/+49 30/in" // a URL must encode it

// faulty returns the URL of a proxy for a node. It passes on the first lines of each answer, and half of the next one.
// Then it breaks the connection, or hangs.
func faulty(t *testing.T, node string, lines int, hang bool) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		request, _ := http.NewRequestWithContext(r.Context(), r.Method, node+r.URL.RequestURI(), r.Body)
		request.Header = r.Header
		if response, err := http.DefaultClient.Do(request); err == nil {
			defer response.Body.Close()
			w.WriteHeader(response.StatusCode)
			body := bufio.NewReader(response.Body)
			for i := 0; i <= lines; i++ {
				line, _ := body.ReadString('\n')
				if i == lines {
					line = line[:len(line)/2]
				}
				io.WriteString(w, line)
			}
			w.(http.Flusher).Flush()
		}
		if hang {
			<-r.Context().Done()
		}
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(s.Close)
	return s.URL
}

// language has the commands of the two programs, and the tool without which they can't run.
type language struct{ program, publish, subscribe, needs string }

// command returns a command that ends with the test.
func (l language) command(t *testing.T, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	cmd := exec.CommandContext(ctx, l.program, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	t.Cleanup(func() { cancel(); cmd.Wait() })
	return cmd
}

// send publishes the payloads from "ü first" to "ü last".
func (l language) send(t *testing.T, first, last int, nodes ...string) {
	t.Helper()
	var lines strings.Builder
	for i := first; i <= last; i++ {
		fmt.Fprintln(&lines, "ü", i)
	}
	cmd := l.command(t, append([]string{l.publish, topic}, nodes...)...)
	cmd.Stdin = strings.NewReader(lines.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// receive subscribes until it gets the message with the last seq, and kills the program. It returns the seqs.
func (l language) receive(t *testing.T, file string, last int, nodes ...string) (seqs []int) {
	t.Helper()
	cmd := l.command(t, append([]string{l.subscribe, "sms/+49 30/**", file}, nodes...)...)
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	must.OK(t, err)
	must.OK(t, cmd.Start())
	for messages := json.NewDecoder(out); !slices.Contains(seqs, last); {
		var m struct {
			Seq            int
			Topic, Payload string
		}
		must.OK(t, messages.Decode(&m))
		if m.Topic != topic || m.Payload != fmt.Sprint("ü ", m.Seq) {
			t.Fatalf("got %+v: a message was lost, repeated or changed", m)
		}
		seqs = append(seqs, m.Seq)
	}
	must.OK(t, cmd.Process.Kill())
	cmd.Wait()
	return seqs
}

func TestPrograms(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	for _, l := range []language{
		{"java", "Publish.java", "Subscribe.java", "javac"}, // java alone can't run a source file
	} {
		t.Run(l.program, func(t *testing.T) {
			t.Parallel()
			installed.Program(t, l.needs)
			node := "http://" + choraletest.Start(t).HTTPAddresses()[0]
			file := filepath.Join(t.TempDir(), "position")

			// The first message is stored, but its answer is lost.
			l.send(t, 1, 8, faulty(t, node, 0, false), node)
			got := l.receive(t, file, 8, faulty(t, node, 3, true), faulty(t, node, 3, false), faulty(t, node, 11, false), node)
			if !slices.Equal(got, []int{1, 2, 3, 4, 5, 6, 7, 8}) {
				t.Errorf("with faults, got %v", got)
			}

			// The kill may have come before the last position was saved.
			l.send(t, 9, 10, node)
			if got := l.receive(t, file, 10, node); !slices.Equal(got, []int{9, 10}) && !slices.Equal(got, []int{8, 9, 10}) {
				t.Errorf("after a restart, got %v", got)
			}

			// The programs don't repeat what can never succeed.
			other := "http://" + choraletest.Start(t).HTTPAddresses()[0]
			for want, args := range map[string][]string{
				"INVALID": {l.publish, "a/*", node}, "OTHER_CLUSTER": {l.subscribe, "sms/+49 30/**", file, other},
			} {
				cmd := l.command(t, args...)
				cmd.Stdin = strings.NewReader("x\n")
				if out, err := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != 1 || !strings.Contains(string(out), want) {
					t.Errorf("%v: got %v, want %s:\n%s", args, err, want, out)
				}
			}
		})
	}
}
