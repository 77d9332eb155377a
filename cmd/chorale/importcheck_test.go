package main

import (
	"crypto/sha256"
	"fmt"
	"io"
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

	// A token that can't read learns of a deletion, too.
	r.importsText(jsonLines("a/1", "1"), "^exit 0: 0 messages stored", token)
	runAt(t, r.cluster, nil, "delete", "a/1", "--yes")
	r.importsText(jsonLines("a/1", "1"), "^exit 1.*a/1 were deleted", token)
}

func TestImportRecognizesEquivalentTemplates(t *testing.T) {
	r := newImportRig(t)
	r.importsText("Id,n\n1,2\n", "^exit 0: 1 message stored", "--topic=a/{id}")
	r.importsText("Id,n\n1,2\n", "^exit 0: 0 messages stored", "--topic=a/{Id}")
	r.importsText("Id,n\n1,2\n", "^exit 0: 1 message stored", "--topic=a/{n}")
}

func TestImportAfterDeletion(t *testing.T) {
	r := newImportRig(t)
	file := jsonLines("a/1", "1", "a/2", "2", "a/2", "3")
	r.importsText(file, "^exit 0")
	runAt(t, r.cluster, nil, "delete", "a/2", "--yes")
	r.importsText(file, "^exit 1.*a/2 were deleted.*--name")

	runAt(t, r.cluster, nil, "publish", "a/2", "new")
	r.importsText(file, "^exit 1.*a/2 were deleted")
	r.importsText(file, "^exit 0: 3 messages stored", "--name=again")
}

func TestImportRecognizesRepairedFile(t *testing.T) {
	r := newImportRig(t)
	rest := jsonLines("a/2", "2", "a/3", "3")
	r.importsText("garbage\n"+rest, "^exit 0.*skipped line 1: .*2 messages stored", "--skip-bad")
	r.importsText("garbage\n"+rest, "^exit 0.*2 were stored before", "--skip-bad")
	r.importsText(jsonLines("a/1", "1")+rest, "^exit 1.*only the missing lines")
	r.importsText(jsonLines("a/1", "1"), "^exit 0")
	r.wantPayloads("a/**", "2 3 1")
	r.importsText(jsonLines("a/1", "1")+rest, "^exit 0: 3 messages stored", "--name=again")
}

func TestImportRecognizesManyRepairedLines(t *testing.T) {
	r := newImportRig(t)
	file := func(id string) string { return "id,n\n" + strings.Repeat(id+",0\n", addedMessages+2) + "2,2\n3,3\n" }
	r.importsText(file(""), "^exit 0.*2 messages stored", "--topic=a/{id}", "--skip-bad")
	r.importsText(file("1"), "^exit 1.*only the missing lines", "--topic=a/{id}")
	r.wantPayloads("a/**", `{"id":"2","n":"2"} {"id":"3","n":"3"}`)
}

// TestImportRecognizesEditedFile stops an import in the middle: a fatal error and a kill leave the same marks.
func TestImportRecognizesEditedFile(t *testing.T) {
	r := newImportRig(t)
	file := jsonLines("a/1", "1", "a/2", "2", "a/3", "3")
	edited := jsonLines("a/0", "0", "a/1", "1", "a/2", "two", "a/3", "3")

	cmd, c := newImportCmd(), r.cluster.Client()
	cmd.SetContext(t.Context())
	cmd.SetErr(io.Discard)
	first := importRun{importCmd: &importCmd{timeout: time.Minute}, bar: &cli.Progress{}}
	first.names = first.namesIn(cmd, c)
	content := io.NewSectionReader(strings.NewReader(file), 0, int64(len(file)))
	plan, err := first.prepare(cmd, c, content, messagefile.Options{})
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
	r.importsText(file, "^exit 0: 0 messages stored")
	r.importsText(edited, "^exit 0: 4 messages stored")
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

func TestImportRecords(t *testing.T) {
	r := newImportRig(t)
	const file = "Account;Amount\r\n007;1,50\r\n"
	r.importsText(file, "^exit 1.*--topic")
	r.importsText(file, "^exit 2.*--topic", "--topic=a/{account")
	r.importsText(file, "^exit 2.*--separator", "--topic=a/{account}", "--separator=;;")
	r.importsText(file, "^exit 0: 1 message stored", "--topic=a/{account}")
	r.importsText(file, "^exit 0: 0 messages stored", "--topic=a/{account}", "--separator=;")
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
