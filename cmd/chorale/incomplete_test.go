package main

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"chorale/internal/wait"
	"chorale/node/choraletest"
)

// These tests check that a command fails if it has done only a part of its job.

// run returns the exit code of a command, and what it has written to stdout and stderr.
func (n twinNode) run(command string) (code int, output string) {
	var out strings.Builder
	args := append(strings.Fields(command), "--addr", n.Addresses()[0])
	code = run(args, strings.NewReader(""), &out, &out)
	return code, out.String()
}

func (n twinNode) expect(command string, wantCode int, wantText string) {
	n.t.Helper()
	if code, output := n.run(command); code != wantCode || !strings.Contains(output, wantText) {
		n.t.Fatalf("chorale %s: got exit code %d, want %d and %q:\n%s", command, code, wantCode, wantText, output)
	}
}

func TestRetryOfExpiredLettersFails(t *testing.T) {
	n := twinNode{t, choraletest.Start(t)}
	n.fill()
	n.expireLetters()

	n.expect("groups dead-letters retry failing --id 1 --yes", exitFailure, "use the column ID")
	n.expect("groups dead-letters retry failing --yes", exitFailure, "1 of 1 dead letter can't be found")
	if _, output := n.run("groups show failing"); strings.Contains(output, "under way") {
		t.Errorf("a retry of nothing is under way:\n%s", output)
	}
	n.expect("groups dead-letters drop failing --yes", exitOK, "1 of 1 dead letter can't be found")
	n.expect("groups dead-letters retry failing --yes", exitOK, "0 dead letters")
}

func TestRetryFailsIfLettersExpireDuringAnEarlierOne(t *testing.T) {
	n := twinNode{t, choraletest.Start(t)}
	n.fill()
	n.expect("groups dead-letters retry failing --yes", exitOK, "will retry 1 dead letter")
	n.expireLetters()

	n.expect("groups show failing", exitOK, "a retry is under way") // no member runs
	n.expect("groups dead-letters retry failing --yes", exitFailure, "1 of 1 dead letter can't be found")
}

// expireLetters waits until retention has deleted the dead letters of the group "failing".
func (n twinNode) expireLetters() {
	n.expect("retention set dead/** --age 1s --yes", exitOK, "")

	ctx, cancel := context.WithTimeout(n.t.Context(), time.Minute)
	defer cancel()
	wait.Until(ctx, 50*time.Millisecond, func() bool {
		_, output := n.run("groups dead-letters list failing")
		return strings.Contains(output, "No dead letter")
	})
}

func TestShortenedLifetimeWarns(t *testing.T) {
	n := twinNode{t, choraletest.Start(t)}
	_, output := n.run("tokens create team --admin a/** --ttl 30d")
	asTeam := " --token " + regexp.MustCompile(`chorale_\w+`).FindString(output)

	n.expect("tokens create long --publish a --ttl 90d"+asTeam, exitOK, "because it can't outlive its parent team")
	n.expect("tokens rotate long --ttl 90d --yes", exitOK, "because it can't outlive its parent team")
	if code, output := n.run("tokens create short --publish a --ttl 1d" + asTeam); code != exitOK ||
		strings.Contains(output, "outlive") {
		t.Errorf("a token that gets its lifetime: exit code %d:\n%s", code, output)
	}
}

func TestWaitForAnErasureFailsWhileGroupsHaveCopies(t *testing.T) {
	n := twinNode{t, choraletest.Start(t)}
	n.expect("publish in/a x", exitOK, "")
	n.open("POST join/copier?filter=in/a&deletions=true", "").Close()
	n.expect("settings set erase-wait 1s", exitOK, "")
	n.expect("delete in/a --erase --yes", exitOK, "")

	for _, command := range []string{"begin --wait", "begin 1 --wait --json", "list --wait"} {
		n.expect("erasures "+command, exitFailure, "the group copier may still have copies")
	}
	n.expect("erasures list", exitOK, "STILL HAVE COPIES")

	n.expect("groups delete copier --yes", exitOK, "")
	n.expect("erasures begin --wait", exitOK, "done at")
}
