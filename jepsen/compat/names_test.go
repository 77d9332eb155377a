package compat

import (
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A list has one line for each fact that users can rely on. An addition to the product only adds lines. Any change that
// can break a user removes or changes one. The metrics need a cluster, so the scripts check them.
type list struct {
	name    string
	collect func(*testing.T) []string
	// byWords means that a line is a set of words, and that a larger set also keeps its promise.
	byWords bool
}

var lists = []list{
	{name: "go", collect: goNames},
	{name: "protobuf", collect: protobufNames},
	{name: "http", collect: httpNames},
	{name: "python", collect: pythonNames},
	{name: "typescript", collect: typescriptNames},
	{name: "java", collect: javaNames},
	{name: "commands", collect: commandNames},
	{name: "json", collect: jsonNames, byWords: true},
}

// current returns the sorted lines of this tree.
func (l list) current(t *testing.T) []string {
	lines := slices.Compact(slices.Sorted(slices.Values(l.collect(t))))
	if len(lines) == 0 {
		t.Fatalf("the list %s is empty", l.name)
	}
	return lines
}

// TestNames checks that this tree has every line of the lists of every kept version.
func TestNames(t *testing.T) {
	needBinary(t)
	for _, l := range lists {
		t.Run(l.name, func(t *testing.T) {
			current := l.current(t)
			t.Logf("%d facts", len(current))
			eachVersion(t, func(t *testing.T, dir string) {
				promised := splitLines(readFile(t, dir, "names", l.name+".txt"))
				if lost := l.missing(promised, current); len(lost) > 0 {
					t.Errorf("%s has promised these lines, and this tree lacks them:\n%s\n%s",
						filepath.Base(dir), strings.Join(lost, "\n"), advice)
				}
			})
		})
	}
}

const advice = "Restore them. docs/reference/compatibility.md says how to change an interface."

// missing returns the promised lines that no current line keeps.
func (l list) missing(promised, current []string) []string {
	return slices.DeleteFunc(slices.Clone(promised), func(old string) bool {
		return slices.ContainsFunc(current, func(now string) bool {
			return now == old || l.byWords && len(list{}.missing(strings.Fields(old), strings.Fields(now))) == 0
		})
	})
}

func TestMissing(t *testing.T) {
	promised := []string{"a b", "c d", "e"}
	current := []string{"a b x", "c", "d", "e", "new"}
	if got := (list{}).missing(promised, current); !slices.Equal(got, []string{"a b", "c d"}) {
		t.Errorf("by lines: got %q", got)
	}
	if got := (list{byWords: true}).missing(promised, current); !slices.Equal(got, []string{"c d"}) {
		t.Errorf("by words: got %q", got)
	}
}

func pythonNames(t *testing.T) []string {
	return splitLines(output(t, "python3", "-B", "testdata/names.py", root+"/client/python"))
}

func javaNames(t *testing.T) []string {
	return splitLines(output(t, "java", "-XX:TieredStopAtLevel=1", "testdata/Names.java", root+"/client/java"))
}

var (
	helpCommand = regexp.MustCompile(`^  ([a-z][a-z-]*) +[A-Z]`)
	helpFlag    = regexp.MustCompile(`^  (-\w,|   ) (--[a-z0-9-]+)( \S+)?(  |$)`)
)

// commandNames lists the commands, aliases and flags that the help shows. The variables and the keys of the config file
// follow from the flags.
func commandNames(t *testing.T) []string { return namesOfCommand(t, nil) }

func namesOfCommand(t *testing.T, path []string) []string {
	name := strings.Join(append([]string{"chorale"}, path...), " ")
	_, help, _ := strings.Cut(output(t, *binary, append(slices.Clone(path), "--help")...), "\nUsage:\n")
	out, subcommands := namesOfHelp(name, help)
	for _, sub := range subcommands {
		out = append(out, namesOfCommand(t, append(slices.Clone(path), sub))...)
	}
	return append(out, name)
}

// namesOfHelp reads the help of a command from its usage line on. The flags that many commands share are listed once.
func namesOfHelp(name, help string) (out, subcommands []string) {
	section := "Usage:"
	for _, line := range splitLines(help) {
		sub, flag := helpCommand.FindStringSubmatch(line), helpFlag.FindStringSubmatch(line)
		switch {
		case !strings.HasPrefix(line, " "):
			section = line
		case section == "Usage:", section == "Examples:":
		case section == "Aliases:":
			for _, alias := range strings.Split(strings.TrimSpace(line), ", ")[1:] {
				out = append(out, name+" is also "+alias)
			}
		case flag != nil && flag[2] == "--help":
		case flag != nil && section != "Flags:":
			if section != "Global Flags:" {
				out = append(out, name+" has the "+section)
			}
			out = append(out, namesOfFlag(section+" "+flag[2], flag[1], flag[3])...)
		case flag != nil:
			out = append(out, namesOfFlag(name+" "+flag[2], flag[1], flag[3])...)
		case sub != nil && sub[1] != "help":
			subcommands = append(subcommands, sub[1])
		}
	}
	return out, subcommands
}

// namesOfFlag takes the columns of a flag in the help, such as "-o," and " text|json".
func namesOfFlag(name, short, value string) []string {
	out := []string{name}
	if value != "" {
		out[0] += " VALUE"
	}
	if short = strings.Trim(short, " ,"); short != "" {
		out = append(out, name+" is also "+short)
	}
	if strings.Contains(value, "|") {
		for choice := range strings.SplitSeq(strings.TrimSpace(value), "|") {
			out = append(out, name+" accepts "+choice)
		}
	}
	return out
}

var (
	metricHelp  = regexp.MustCompile(`(?m)^# HELP (chorale_\w+) (.*)$`)
	metricType  = regexp.MustCompile(`(?m)^# TYPE (chorale_\w+) (\w+)$`)
	metricLine  = regexp.MustCompile(`(?m)^(chorale_\w+)\{(.*)\} `)
	metricLabel = regexp.MustCompile(`(\w+)=("(?:[^"\\]|\\.)*")`)
)

// enumerations are the labels whose values Chorale chooses.
var enumerations = []string{"outcome", "reason", "end", "queue"}

// metricNames lists the stable metrics in an answer of /metrics, with their types and labels.
func metricNames(text string) []string {
	lines := map[string]bool{}
	for _, m := range metricType.FindAllStringSubmatch(text, -1) {
		lines[m[1]+" "+m[2]] = true
	}
	for _, m := range metricLine.FindAllStringSubmatch(text, -1) {
		for _, label := range metricLabel.FindAllStringSubmatch(m[2], -1) {
			if slices.Contains(enumerations, label[1]) {
				lines[m[1]+" label "+label[0]] = true
			} else {
				lines[m[1]+" label "+label[1]] = true
			}
		}
	}
	for _, m := range metricHelp.FindAllStringSubmatch(text, -1) {
		if experimental.MatchString(m[2]) {
			ofMetric := regexp.MustCompile("^" + m[1] + "(_bucket|_sum|_count)? ")
			maps.DeleteFunc(lines, func(line string, _ bool) bool { return ofMetric.MatchString(line) })
		}
	}
	return slices.Sorted(maps.Keys(lines))
}
