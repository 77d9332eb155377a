package tidy

import (
	"regexp"
	"strings"
)

var (
	userPage = regexp.MustCompile(`^(README\.md|CHANGELOG\.md|SECURITY\.md|client/python/README\.md|deploy/|docs/)`)
	decision = regexp.MustCompile(`\]\([^)]*\bdecisions[/)]|docs/decisions`)
)

// checkPage reports a Markdown page for users that refers to a decision record. Those are written for maintainers.
// It is a lint rule: a test calls it for each page of the repository, with the path from the root.
func (t *tree) checkPage(p, text string) {
	forUsers := userPage.MatchString(p) && !strings.HasPrefix(p, "docs/decisions/") && !strings.HasSuffix(p, "DESIGN.md")
	if forUsers && decision.MatchString(text) {
		t.reportAt(p, "a page for users refers to a decision record: say what the reader needs on the page itself")
	}
}
