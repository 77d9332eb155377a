package main

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

// relativeLink matches a Markdown link or image that leads to another file. Its groups are the text and the path.
var relativeLink = regexp.MustCompile(`!?\[([^\[\]]*)\]\(([^):#]+)(?:#[^)]*)?\)`)

// documents returns the tracked files that match the patterns, for an artifact that has only those.
//
// The pages also link to files that the artifact lacks, such as code. Each such link becomes text that names the file:
// "[the ring](../tip/ring.go)" becomes "the ring (`tip/ring.go` in the source)". It can't become a URL, because the
// module path doesn't say where a host shows a file.
func (p *project) documents(patterns ...string) ([]file, error) {
	files, err := p.tracked("", patterns...)
	if err != nil {
		return nil, err
	}

	for i, f := range files {
		if path.Ext(f.name) == ".md" {
			files[i].data = withoutDeadLinks(f, files)
		}
	}
	return files, nil
}

// readme returns a page for an artifact that has no other documents.
func (p *project) readme(name string) ([]byte, error) {
	text, err := p.read(name)
	return withoutDeadLinks(file{name: name, data: text}, nil), err
}

// withoutDeadLinks returns the text of a page, which then links only to the shipped files and their directories.
func withoutDeadLinks(page file, shipped []file) []byte {
	return relativeLink.ReplaceAllFunc(page.data, func(link []byte) []byte {
		match := relativeLink.FindStringSubmatch(string(link))
		text := match[1]
		target := path.Join(path.Dir(page.name), match[2])

		inTarget := func(f file) bool { return f.name == target || strings.HasPrefix(f.name, target+"/") }
		switch {
		case slices.ContainsFunc(shipped, inTarget):
			return link
		case strings.Trim(text, "`") == target:
			return fmt.Appendf(nil, "`%s` (in the source)", target)
		default:
			return fmt.Appendf(nil, "%s (`%s` in the source)", text, target)
		}
	})
}
