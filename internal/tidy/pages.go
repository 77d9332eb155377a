package tidy

import (
	"regexp"
	"strings"
)

// maxGuideWords is the limit for all tutorials, guides and explanations together, so that a person can finish them.
const maxGuideWords = 25_000

var (
	guide    = regexp.MustCompile(`^docs/(tutorials|how-to|explanation)/`)
	userPage = regexp.MustCompile(`^(README\.md|CHANGELOG\.md|SECURITY\.md|client/python/README\.md|deploy/|docs/)`)
	decision = regexp.MustCompile(`\]\([^)]*\bdecisions[/)]|docs/decisions`)
)

// checkPage checks a Markdown file, and counts the words of the guides.
func (t *tree) checkPage(p, text string) {
	words := len(strings.Fields(text))
	if guide.MatchString(p) {
		t.guideWords += words
	}

	forUsers := userPage.MatchString(p) && !strings.HasPrefix(p, "docs/decisions/") && !strings.HasSuffix(p, "DESIGN.md")
	if forUsers && decision.MatchString(text) {
		t.reportAt(p, "a page for users refers to a decision record: say what the reader needs on the page itself")
	}
}

// checkGuides must be called after checkPage has seen all files.
func (t *tree) checkGuides() {
	if t.guideWords > maxGuideWords {
		t.reportAt("docs", "tutorials, guides and explanations have %d words, but at most %d are allowed: "+
			"delete what readers don't need", t.guideWords, maxGuideWords)
	}
}
