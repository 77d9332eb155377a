package compat

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/client/typescript"
	"chorale/internal/must"
)

// This file reads the declarations that the TypeScript compiler writes. They have one layout, whatever the source has.

var (
	tsComment     = regexp.MustCompile(`(?s)/\*.*?\*/`)
	tsExport      = regexp.MustCompile(`export (?:type )?(\*|\{[^}]*\}) from "\./([\w-]+)\.js"`)
	tsDeclaration = regexp.MustCompile(`^export (?:declare )?(class|interface|type|function) (\w+)(?: extends (\w+))?`)
	tsMember      = regexp.MustCompile(`^    (?:static |readonly |get )*(\w+|\[Symbol\.\w+\])(\??)([:(<])`)
	tsChoice      = regexp.MustCompile(`"\w+"`)
)

// typescriptNames lists the exports of the package's entry points, with their members and their choices of texts.
func typescriptNames(t *testing.T) []string {
	dist := filepath.Join(typescript.NewProject(t), "node_modules/chorale/dist")
	var names []string
	for module, entry := range map[string]string{"chorale": "index", "chorale/testing": "testing"} {
		for _, fact := range exportsOf(t, dist, entry) {
			names = append(names, module+" "+fact)
		}
	}
	return names
}

// exportsOf returns the facts about what a file declares, and about what it exports from other files.
func exportsOf(t *testing.T, dist, file string) []string {
	text := tsComment.ReplaceAllString(readFile(t, dist, file+".d.ts"), "")
	facts := factsOfDeclarations(text)
	for _, export := range tsExport.FindAllStringSubmatch(text, -1) {
		for _, fact := range exportsOf(t, dist, export[2]) {
			owner := strings.FieldsFunc(fact, func(r rune) bool { return r == '.' || r == ' ' })[0]
			if export[1] == "*" || must.Get(regexp.MatchString(`\b`+owner+`\b`, export[1])) {
				facts = append(facts, fact)
			}
		}
	}
	return facts
}

func factsOfDeclarations(text string) (facts []string) {
	owner, subject := "", ""
	for _, line := range splitLines(text) {
		declaration, member := tsDeclaration.FindStringSubmatch(line), tsMember.FindStringSubmatch(line)
		switch {
		case declaration != nil:
			owner, subject = declaration[2], declaration[2]
			facts = append(facts, owner)
			if declaration[1] == "class" && declaration[3] != "" {
				facts = append(facts, owner+" is a "+declaration[3])
			}
		case strings.HasPrefix(line, "declare "), strings.HasPrefix(line, "import "), strings.HasPrefix(line, "export "):
			owner = ""
		case owner != "" && member != nil:
			subject = owner + "." + member[1]
			facts = append(facts, subject+map[string]string{"?": " is optional"}[member[2]])
		}

		if owner != "" && !strings.Contains(line, "Pick<") && !strings.Contains(line, "Omit<") {
			for _, choice := range tsChoice.FindAllString(line, -1) {
				facts = append(facts, subject+" can be "+choice)
			}
		}
	}
	return facts
}

func TestFactsOfDeclarations(t *testing.T) {
	got := factsOfDeclarations(`export declare class B extends A {
    #private;
    get state(): "up" | "down";
    run<T>(x: T): void;
}
export interface O extends Pick<P, "x"> {
    limit?: number;
}
declare global {
    hidden: string;
}`)
	want := []string{
		"B", "B is a A", "B.state", `B.state can be "up"`, `B.state can be "down"`, "B.run", "O", "O.limit is optional",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
