package suite

import (
	"context"
	"fmt"
	"go/doc"
	"go/format"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"chorale/client"
	"chorale/client/admin"
	"chorale/client/java/javatest"
	"chorale/client/typescript"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs/procstest"
	"chorale/node/choraletest"
)

// handledPositions resumes from the positions that a program can save while it handles a message or a deletion. That of
// the subscription must repeat the event, because the program may crash before it has finished. The event's own
// position must not.
func handledPositions(s *scene) {
	d := s.dial()
	s.put(s.message("gone", "unread"))
	all := []event{s.put(s.message("t", "a")), {Kind: deleted, message: message{Topic: s.root + "/gone"}}}
	s.admin(func(c *client.Client) error {
		done, err := admin.New(c).Delete(s.ctx, all[1].Topic)
		all[1].Seq = done.GetSeq()
		return err
	})
	all = append(all, s.put(s.message("t", "b")), s.put(s.message("u", "c")), event{Kind: end})

	events := follow(d, reading{Filter: s.all(), UntilTip: true})
	for i, want := range all {
		got := <-events
		s.expect(got, want)
		if want.Kind == end {
			s.read(d, got.Position, want)
			continue
		}

		s.read(d, got.Own, all[i+1:]...)
		s.read(d, got.Position, all[i:]...)
	}
}

// manyFilters opens the largest subscription that the limits allow. It must resume, also from the position of the Go
// client, which lists all filters. One more filter or byte must give an error that names the limit.
func manyFilters(s *scene) {
	const count, size = 10_000, 1 << 20
	var filters []string
	for i := range count {
		account := fmt.Sprintf("%s/%08x-58cc-4372-a567-0e02b2c3d479/ü ~", s.root, i)
		length := (size + i) / count // these add up to size
		filters = append(filters, account+strings.Repeat("x", length-len(account)))
	}
	o := reading{Filter: strings.Join(filters, " OR "), UntilTip: true}

	d := s.dial()
	readers := []driver{d, d, dialGo(s.settings), d}
	switch d.(type) {
	case *httpDriver, sseDriver: // only a client can take the filters out of a position
		readers = readers[:2]
	}
	for _, reader := range readers {
		m := s.put(message{Topic: filters[0]})
		o.Position = s.receive(follow(reader, o), m, event{Kind: end})
	}

	for limit, tooMuch := range map[string]string{
		"at most 10,?000": strings.Repeat(s.root+"/a OR ", count) + s.root + "/b",
		"1 MiB":           o.Filter + "x",
	} {
		got := <-follow(d, reading{Filter: tooMuch, UntilTip: true})
		s.expect(got, event{Kind: invalid})
		if !regexp.MustCompile(limit).MatchString(got.Text) {
			s.t.Errorf("the error doesn't name the limit (%s): %.300s", limit, got.Text)
		}
	}
}

// TestIdlePositions runs the documented way to continue after a restart, for each client. The saved position must
// follow the messages of other topics. Otherwise retention would pass it, and a restart could report a false gap.
func TestIdlePositions(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	cluster := choraletest.Start(t)

	var all sync.WaitGroup
	defer all.Wait()
	for name, build := range map[string]func(guide) *exec.Cmd{
		"go": guide.golang, "python": guide.python, "typescript": guide.typescript, "java": guide.java, "cli": guide.cli,
	} {
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				g := guide{&settings{t: t, ctx: t.Context(), api: cluster.Addresses(), http: cluster.HTTPAddresses()}}
				checkIdlePosition(t, cluster.Client(), build(g))
			})
		})
	}
}

// checkIdlePosition starts a program that gets no message, and watches its file "position".
func checkIdlePosition(t *testing.T, c *client.Client, program *exec.Cmd) {
	program.Dir = t.TempDir()
	program.Stderr = t.Output()
	must.OK(t, program.Start())
	t.Cleanup(func() { program.Wait() })

	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var seq uint64
	for range 2 { // the first message may come before the program has subscribed
		seq = must.Get(c.Append(ctx, "other/"+t.Name(), seq, client.Message{}))
		must.OK(t, wait.Retry(ctx, pollEvery, func() error {
			var saved client.Position
			text, _ := os.ReadFile(filepath.Join(program.Dir, "position"))
			if err := saved.UnmarshalText([]byte(strings.TrimSpace(string(text)))); err != nil || saved.Seq() < seq {
				return fmt.Errorf("the saved position is %q, want seq %d", text, seq)
			}
			return nil
		}))
	}
}

// guide builds the programs of the documentation.
type guide struct{ *settings }

// readme returns the code under the heading "Continue after a restart".
func (g guide) readme(language string) string {
	text := must.Get(os.ReadFile(filepath.Join("..", language, "README.md")))
	return string(regexp.MustCompile("(?s)## Continue after a restart.*?```\\w+\n(.*?)```").FindSubmatch(text)[1])
}

// write stores code with the addresses of the test's node, and returns the path.
func (g guide) write(name, code string) string {
	path := filepath.Join(g.t.TempDir(), name)
	code = strings.NewReplacer("localhost:7070", g.api[0], "localhost:7071", g.http[0]).Replace(code)
	must.OK(g.t, os.WriteFile(path, []byte(code), 0o600))
	return path
}

func (g guide) golang() *exec.Cmd {
	files := token.NewFileSet()
	examples := doc.Examples(must.Get(parser.ParseFile(files, "../example_test.go", nil, parser.ParseComments)))
	resume := examples[slices.IndexFunc(examples, func(e *doc.Example) bool { return e.Name == "Resume" })]
	var code strings.Builder
	must.OK(g.t, format.Node(&code, files, resume.Play))

	binary := filepath.Join(g.t.TempDir(), "resume")
	if out, err := g.command("go", "build", "-o", binary, g.write("main.go", code.String())).CombinedOutput(); err != nil {
		g.t.Fatalf("%v\n%s", err, out)
	}
	return g.command(binary)
}

func (g guide) python() *exec.Cmd {
	installed.Python(g.t)
	cmd := g.command("python3", "-B", g.write("resume.py", g.readme("python")))
	cmd.Env = append(cmd.Env, "PYTHONPATH="+must.Get(filepath.Abs("../python")))
	return cmd
}

func (g guide) typescript() *exec.Cmd {
	project := typescript.NewProject(g.t, g.write("resume.mjs", g.readme("typescript")))
	return g.command("node", filepath.Join(project, "resume.mjs"))
}

func (g guide) java() *exec.Cmd {
	const program = `import chorale.*;
		import java.nio.file.*;
		import java.time.*;
		class Resume {
			public static void main(String[] args) throws Exception {
				Client client = Client.dial("localhost:7071");
				%s
			}
		}`
	javatest.Require(g.t)
	live := strings.Replace(g.readme("java"), ".untilTip()", "", 1)
	args, err := javatest.Compile("../java", g.write("Resume.java", fmt.Sprintf(program, live)), g.t.TempDir())
	must.OK(g.t, err)
	return g.command("java", append(args, "Resume")...)
}

func (g guide) cli() *exec.Cmd {
	return g.command(procstest.Build(g.t), "subscribe", "app/**", "--resume", "position", "--addr", g.api[0])
}
