package main

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/cmd/internal/messagefile"
	"chorale/internal/must"
)

// jsonLines returns a line for each pair of a topic and a payload.
func jsonLines(pairs ...string) string {
	var lines strings.Builder
	for i := 0; i < len(pairs); i += 2 {
		fmt.Fprintf(&lines, `{"topic":%q,"payload":%q}`+"\n", pairs[i], pairs[i+1])
	}
	return lines.String()
}

func (r importRig) importsText(text, pattern string, flags ...string) {
	r.Helper()
	r.imports(strings.NewReader(text), pattern, flags...)
}

// importsFile saves a text, and imports that file.
func (r importRig) importsFile(path, text, pattern string, flags ...string) {
	r.Helper()
	must.OK(r, os.WriteFile(path, []byte(text), 0o600))
	r.importsPath(path, nil, pattern, flags...)
}

func TestImportChecksPayloadLimitFirst(t *testing.T) {
	r := newImportRig(t)
	file := jsonLines("a/1", "1", "a/2", strings.Repeat("x", 1<<20+1), "a/3", "3")
	r.importsText(file, "^exit 1.*line 2: payload of .*payload-limit\nNothing was imported")
	r.importsText(file, "^exit 1.*line 2: payload of", "--skip-bad")
	r.importsText(jsonLines("a/1", "1", "a/3", "3"), "^exit 0")
	r.wantPayloads("a/**", "1 3")
}

func TestImportChecksRightsFirst(t *testing.T) {
	r := newImportRig(t)
	secret, err := io.ReadAll(runAt(t, r.cluster, nil, "tokens", "create", "writer", "--publish", "a/**"))
	must.OK(t, err)
	token := "--token=" + strings.TrimSpace(string(secret))

	r.importsText(jsonLines("a/1", "1", "b/2", "2"), "^exit [^0].*line 2: .*may not publish to b/2\nNothing was", token)
	r.importsText(jsonLines("a/1", "1"), "^exit 0: 1 message stored", token)
	r.wantPayloads("a/**", "1")
}

func TestImportRecognizesEquivalentTemplates(t *testing.T) {
	r := newImportRig(t)
	r.importsText("Id,n\n1,2\n", "^exit 0: 1 message stored", "--topic=a/{id}")
	r.importsText("Id,n\n1,2\n", "^exit 4: 0 messages stored", "--topic=a/{Id}")
	r.importsText("Id,n\n1,2\n", "^exit 0: 1 message stored", "--topic=a/{n}")
}

func TestImportFailsIfRepeated(t *testing.T) {
	r := newImportRig(t)
	old, newer := jsonLines("a/1", "old"), jsonLines("a/1", "new")
	r.importsText(old, "^exit 0")
	r.importsText(newer, "^exit 0")
	r.importsFile(filepath.Join(t.TempDir(), "copy"), old, "^exit 4.*already imported.*--name")
	r.wantPayloads("a/1", "old new")

	runAt(t, r.cluster, nil, "delete", "a/1", "--yes")
	r.importsText(old, "^exit 4.*--name")
	r.importsText(old, "^exit 0: 1 message stored", "--name=again")
	r.wantPayloads("a/1", "old")
}

func TestImportRecognizesRepairedFile(t *testing.T) {
	r := newImportRig(t)
	dir := t.TempDir()
	path, rest := filepath.Join(dir, "may"), jsonLines("a/2", "2", "a/3", "3")
	r.importsFile(path, "garbage\n"+rest, "^exit 0.*skipped line 1: .*2 messages stored", "--skip-bad")
	r.importsFile(path, "garbage\n"+rest, "^exit 4.*2 were stored before", "--skip-bad")

	link := filepath.Join(dir, "link")
	must.OK(t, os.Symlink(path, link))
	for _, spelling := range []string{path, dir + "/./may", link} {
		r.importsFile(spelling, jsonLines("a/1", "1")+rest, "^exit 1.*all but the skipped lines")
	}
	r.importsFile(filepath.Join(dir, "missing"), jsonLines("a/1", "1"), "^exit 0")
	r.wantPayloads("a/**", "2 3 1")

	r.importsFile(path, jsonLines("a/1", "1")+rest, "^exit 0: 3 messages stored", "--name=again")
	r.importsFile(filepath.Join(t.TempDir(), "may"), rest, "^exit 0: 2 messages stored") // it only begins alike
}

func TestImportWithEncoding(t *testing.T) {
	r := newImportRig(t)
	const file, template = "id,city\n1,Bern\n2,Z\xfcrich\n", "--topic=a/{id}"
	r.importsText(file, "^exit 1.*line 3: .*--encoding.*Nothing was imported\n$", template, "--skip-bad")
	r.importsText(file, "^exit 2.*--encoding", template, "--encoding=ansi-ish")
	r.importsText(file, "^exit 0: 2 messages stored", template, "--encoding=windows-1252")
	r.importsText(file, "^exit 4", template, "--encoding=CP1252")
	r.wantPayloads("a/**", `{"id":"1","city":"Bern"} {"id":"2","city":"Zürich"}`)

	// Naming the default changes nothing.
	r.importsText("id\n4\n", "^exit 0: 1 message stored", template)
	r.importsText("id\n4\n", "^exit 4", template, "--encoding=UTF8")
	r.importsText("id,city\n3,Z\ufffdrich\n", "^exit 0: 1 message stored", template, "--encoding=utf-8")
}

// TestImportRecognizesEditedFile stops an import in the middle: a fatal error and a kill leave the same marks.
func TestImportRecognizesEditedFile(t *testing.T) {
	r := newImportRig(t)
	file := jsonLines("a/1", "1", "a/2", "2", "a/3", "3")
	edited := jsonLines("a/1", "one", "a/2", "2", "a/3", "3")

	cmd, c := newImportCmd(), r.cluster.Client()
	cmd.SetContext(t.Context())
	cmd.SetErr(io.Discard)
	first := importRun{importCmd: &importCmd{timeout: time.Minute}, bar: &cli.Progress{}}
	first.names = first.namesIn(cmd, c)
	content := io.NewSectionReader(strings.NewReader(file), 0, int64(len(file)))
	plan, err := first.prepare(cmd, c, "-", content, messagefile.Options{})
	must.OK(t, err)
	whole := plan.Entries
	plan.Entries = func(yield func(messagefile.Entry, error) bool) {
		for e := range whole {
			if e.Number == 3 {
				yield(e, io.ErrUnexpectedEOF)
				return
			}
			yield(e, nil)
		}
	}
	if err := first.store(cmd, c, plan); err != io.ErrUnexpectedEOF {
		t.Fatalf("got %v", err)
	}

	r.importsText(edited, "^exit 1.*repeat it with the unchanged file.*Nothing was imported")
	r.importsText(file, "^exit 0: 1 message stored.*2 were stored before")
	r.wantPayloads("a/**", "1 2 3")

	// After a complete import, another file is new.
	r.importsText(file, "^exit 4: 0 messages stored")
	r.importsText(edited, "^exit 0: 3 messages stored")
}

func TestImportWithAnotherSeparator(t *testing.T) {
	r := newImportRig(t)
	r.importsText("a;b,c\n1;2,3\n", "^exit 0.*1 message stored", "--topic=t", "--separator=;")
	r.importsText("a;b,c\n1;2,3\n", "^exit 0.*1 message stored", "--topic=t", "--separator=,")
}

// TestImportContinues pins how an import finds its producer, because clusters remember interrupted imports by it.
func TestImportContinues(t *testing.T) {
	r := newImportRig(t)
	file := jsonLines("a/1", "1", "_audit", "{}", "a/2", "2")
	sum := sha256.Sum256([]byte(`"n"` + file))
	pub, err := r.cluster.Client().Publisher(client.PublisherOptions{Producer: client.ProducerID(sum[:])})
	must.OK(t, err)
	pub.Publish(t.Context(), client.Message{Topic: "a/1", Payload: []byte("1")})
	must.OK(t, pub.Close(t.Context()))

	r.importsText(file, "^exit 0: 1 message stored.*1 were stored before", "--name=n")
	r.wantPayloads("a/**", "1 2")
}

// TestImportContinuesOldMarks leaves what 28b8b188 leaves after one row. It has taken a quote within a cell as text.
func TestImportContinuesOldMarks(t *testing.T) {
	r := newImportRig(t)
	const file, first = "id,time\n1,noon\n2,5\"\n", `{"id":"1","time":"noon"}`
	topics := sha256.Sum256([]byte("a/1\na/2\n"))
	for text, m := range map[string]client.Message{
		fmt.Sprintf("topics %xseparator ','%s", topics, file): {Topic: "a/1", Payload: []byte(first)},
		fmt.Sprintf(`first "" "a/1" "" [] %q`, first):         {Topic: "a/1", ExpectedLastSeq: new(uint64(1 << 62))},
	} {
		pub := must.Get(r.cluster.Client().Publisher(client.PublisherOptions{Producer: marker([]byte(text))}))
		pub.Publish(t.Context(), m)
		_ = pub.Close(t.Context()) // the mark's condition fails
	}

	edited := "id,time\n1,noon\n2,six\n"
	r.importsText(edited, "^exit 1.*only a part is imported", "--topic=a/{id}")
	r.importsText(file, "^exit 0: 1 message stored.*1 were stored before", "--topic=a/{id}", "--quoting=none")
	r.wantPayloads("a/**", first+` {"id":"2","time":"5\""}`)
	r.importsText(edited, "^exit 0: 2 messages stored", "--topic=a/{id}")
}

func TestImportRecords(t *testing.T) {
	r := newImportRig(t)
	const file = "Account;Amount\r\n007;1,50\r\n"
	r.importsText(file, "^exit 1.*--topic")
	r.importsText(file, "^exit 2.*--topic", "--topic=a/{account")
	r.importsText(file, "^exit 2.*--separator", "--topic=a/{account}", "--separator=;;")
	r.importsText(file, "^exit 0: 1 message stored", "--topic=a/{account}")
	r.importsText(file, "^exit 4: 0 messages stored", "--topic=a/{account}", "--separator=;")
	r.importsText(file, "^exit 0: 1 message stored", "--topic=b/{account}")
	r.wantPayloads("a/007", `{"Account":"007","Amount":"1,50"}`)
	r.importsText(`[{"id": 1}, {}]`, "^exit 1.*record 2: ", "--topic=c/{id}")
}

func TestPublishReadsLines(t *testing.T) {
	r := newImportRig(t)
	runAt(t, r.cluster, strings.NewReader("a\t1\n\na\t2\n\r\n"), "publish")
	runAt(t, r.cluster, strings.NewReader("\xff\xfea\x00\t\x003\x00"), "publish")

	// The reader reuses its buffer, while an atomic batch keeps its messages.
	long := strings.Repeat("x", 40_000)
	runAt(t, r.cluster, strings.NewReader("4"+long+"\n5"+long+"\n6\n"), "publish", "--atomic", "a")
	r.wantPayloads("a", "1 2 3 4"+long+" 5"+long+" 6")
}
