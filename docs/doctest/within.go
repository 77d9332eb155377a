package doctest

import (
	"regexp"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
)

// within is the command "within TIME REGEXP COMMAND..." of test scripts. They use it to wait for what a cluster does in
// the background, such as an election. It repeats the command until its standard output matches, and fails the script
// after TIME. It ignores the exit status, because the command may fail until then. ^ and $ match at each line.
func within(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 {
		ts.Fatalf("usage: within TIME REGEXP COMMAND...")
	}

	limit, err := time.ParseDuration(args[0])
	ts.Check(err)
	want, err := regexp.Compile("(?m)" + args[1])
	ts.Check(err)

	for deadline := time.Now().Add(limit); ; <-time.After(400 * time.Millisecond) {
		_ = ts.Exec(args[2], args[3:]...)
		out := ts.ReadFile("stdout")
		if want.MatchString(out) {
			return
		}
		if time.Now().After(deadline) {
			ts.Fatalf("not within %v: %s; the last output was\n%s", limit, args[1], out)
		}
	}
}
