package doctest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var repository = os.DirFS("../..")

// files returns the contents of the repository's files with this extension, by path.
func files(t *testing.T, extension string) map[string]string {
	out := map[string]string{}
	err := fs.WalkDir(repository, ".", func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && p != "." && (p == "bin" || d.Name() == "node_modules" || d.Name()[0] == '.'):
			return fs.SkipDir
		case path.Ext(p) == extension:
			var text []byte
			text, err = fs.ReadFile(repository, p)
			out[p] = string(text)
		}
		return err
	})
	if err != nil || len(out) == 0 {
		t.Fatalf("found %d files: %v", len(out), err)
	}
	return out
}

// alwaysFollowed matches the pages that must have a script.
var alwaysFollowed = regexp.MustCompile(`^(README\.md|deploy/|docs/tutorials/|docs/how-to/runbooks/)`)

// followedHeadings returns the headings that tests follow, by page. An empty heading stands for the whole page.
func followedHeadings(t *testing.T) map[string][]string {
	command := regexp.MustCompile(`(?m)^(?:\[.*\] )?follow (\S+)(.*)`)
	word := regexp.MustCompile(`'[^']*'|\S+`)
	followed := map[string][]string{}
	for _, script := range files(t, ".txtar") {
		for _, m := range command.FindAllStringSubmatch(script, -1) {
			for _, heading := range word.FindAllString(m[2], -1) {
				followed[m[1]] = append(followed[m[1]], strings.Trim(heading, "'"))
			}
			if m[2] == "" {
				followed[m[1]] = append(followed[m[1]], "")
			}
		}
	}
	// Tests with real machines call a method follow. Its first argument is a constant of the same file.
	call := regexp.MustCompile(`\.follow\((\w+), "(.*?)"\)`)
	for _, code := range files(t, ".go") {
		for _, m := range call.FindAllStringSubmatch(code, -1) {
			if page := regexp.MustCompile(`\b` + m[1] + ` += "(.*)"`).FindStringSubmatch(code); page != nil {
				followed[page[1]] = append(followed[page[1]], strings.Split(m[2], `", "`)...)
			}
		}
	}
	return followed
}

// TestFollowed checks that a script which follows a part of a page leaves no commands out.
func TestFollowed(t *testing.T) {
	followed := followedHeadings(t)
	for page, text := range files(t, ".md") {
		headings := followed[page]
		if headings == nil && !alwaysFollowed.MatchString(page) {
			continue
		}
		for _, b := range blocks(text) {
			if page == "README.md" && b.heading == "Chorale" {
				continue // CI itself runs make demo and make test
			}
			if b.language == "" || b.language == "bash" {
				t.Errorf(`%s, %q: mark commands as "sh", and other blocks as "text" or with their language`, page, b.heading)
			} else if b.language == "sh" && (headings == nil || !b.under(headings...)) {
				t.Errorf("%s, %q: no script follows these commands", page, b.heading)
			}
		}
	}
}

// link matches a relative link. Its groups are the path and the anchor.
var link = regexp.MustCompile(`\]\(([^):#/]*(?:/[^)#]*)?)(?:#([^)]*))?\)`)

// TestLinks checks the links between the documents.
func TestLinks(t *testing.T) {
	heading := regexp.MustCompile(`(?m)^#+ (.*)`)
	punctuation := regexp.MustCompile(`[^\w -]`)
	pages := files(t, ".md")
	for page, text := range pages {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			target := page
			if m[1] != "" {
				target = path.Join(path.Dir(page), m[1])
			}
			_, err := fs.Stat(repository, target)
			if err != nil ||
				m[2] != "" && !slices.ContainsFunc(heading.FindAllStringSubmatch(pages[target], -1), func(h []string) bool {
					return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-") == m[2]
				}) {
				t.Errorf("%s: broken link %s", page, m[0][1:])
			}
		}
	}
}

// TestIndex checks that the index links to each page for users, and that each is in the folder of one kind.
func TestIndex(t *testing.T) {
	pages := files(t, ".md")
	listed := map[string]bool{"docs/README.md": true}
	for _, m := range link.FindAllStringSubmatch(pages["docs/README.md"], -1) {
		listed[path.Join("docs", m[1])] = true
	}
	placed := regexp.MustCompile(`^docs/(tutorials/|how-to/|reference/|explanation/|examples/|README)`)
	for page := range pages {
		switch {
		case !strings.HasPrefix(page, "docs/"):
		case !placed.MatchString(page):
			t.Errorf("%s: move the page to tutorials, how-to, reference or explanation", page)
		case !listed[page]:
			t.Errorf("%s: add the page to docs/README.md", page)
		}
	}
}

// TestMentions checks that the pages exist which comments, errors and alerts name.
func TestMentions(t *testing.T) {
	mention := regexp.MustCompile(`(?:[^\w/]|chorale/|\.\./)(docs/[\w/-]+\.md)`)
	for _, extension := range []string{".go", ".proto", ".py", ".js", ".json", ".yaml", ".conf", ".sh"} {
		for file, text := range files(t, extension) {
			if !strings.Contains(text, "docs/") {
				continue
			}
			for _, m := range mention.FindAllStringSubmatch(text, -1) {
				if _, err := fs.Stat(repository, m[1]); err != nil {
					t.Errorf("%s names %s, which doesn't exist", file, m[1])
				}
			}
		}
	}
}

// TestExcerpts checks that the code in the longer tutorials and guides is tested. A block is either a file that a
// script builds, or an excerpt from a file of the repository.
func TestExcerpts(t *testing.T) {
	compact := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	pages := files(t, ".md")
	tested := []string{"docs/tutorials/first-service.md", "docs/tutorials/snapshot.md", "docs/how-to/deleting.md"}
	for language, extension := range map[string]string{"go": ".go", "python": ".py"} {
		var code strings.Builder
		for _, text := range files(t, extension) {
			code.WriteString(compact(text))
		}
		for _, page := range tested {
			for _, b := range blocks(pages[page]) {
				if b.language == language && b.file == "" && !strings.Contains(code.String(), compact(b.text)) {
					t.Errorf("%s, %q: no %s file has this code:\n%s", page, b.heading, extension, b.text)
				}
			}
		}
	}
}

// TestFirstScreen keeps the two commands that a newcomer needs at the top of the README.
func TestFirstScreen(t *testing.T) {
	const screen = 24 // lines
	text, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	top := strings.Join(strings.Split(string(text), "\n")[:screen], "\n")
	for _, command := range []string{"make demo", "make test"} {
		if !strings.Contains(top, "\n"+command+" ") {
			t.Errorf("the first %d lines of README.md lack the command %q", screen, command)
		}
	}
}
