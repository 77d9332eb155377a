package cli

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// Verbs are the subcommands that mean the same after each noun, with their aliases.
var Verbs = map[string][]string{
	"list":   {"ls"},
	"show":   {"describe", "info", "get"},
	"create": {"add"},
	"set":    nil,
	"delete": {"rm", "remove"},
}

// nearestVerb is the verb that does the work of another one, after a noun that lacks that one.
var nearestVerb = map[string]string{"show": "list", "create": "set", "update": "set", "edit": "set", "del": "delete"}

// Habits say what people mean who type the words of other tools. Help doesn't list them, so that there is one spelling
// to learn. They work only on the command line.
type Habits struct {
	// Commands maps a command and one more word or flag to another command, which may have flags. A verb also stands for
	// its aliases.
	Commands map[string]string
	// Flags maps a flag to its meanings, separated by spaces. The first one that the command has applies. A meaning is a
	// flag, a flag with its value, or an argument in the usage line, such as FILTER. A flag without any is ignored.
	// A key that begins with a command applies only to that command and its subcommands. After a habit, -N stands for
	// a number, as in "head -3".
	Flags map[string]string
}

// Translate returns the command line that the user means by args, with the names that the help shows. It leaves
// mistakes in place, for cobra to report them. Besides the habits, it knows these rules:
//
//   - A verb can precede its noun: "list groups".
//   - A noun alone lists. If a name follows, it runs or shows that.
//   - "--output json" is "--json".
//   - A negative number or an age such as -2h is an argument.
func (h Habits) Translate(root *cobra.Command, args []string) ([]string, error) {
	words, places := wordsOf(root, args)
	if len(words) > 0 && words[0] == "help" {
		found := h.find(root, words[1:])
		return slices.Concat(words[:1], pathOf(found.cmd), words[1+found.words:]), nil
	}
	found := h.find(root, words)
	if found.cmd == root {
		return args, nil
	}
	rest := slices.Clone(args)
	for _, i := range slices.Backward(places[:found.words]) {
		rest = slices.Delete(rest, i, i+1)
	}
	for _, arg := range rest {
		if name, _, _ := strings.Cut(arg, "="); isFlag(name) {
			found.followFlag(h.Commands, name)
		}
	}
	if !slices.Contains(rest, "--help") && !slices.Contains(rest, "-h") {
		found.cmd = cmp.Or(impliedVerb(found.cmd, words[found.words:]), found.cmd)
	}
	rest, err := h.translateFlags(found, rest)
	return slices.Concat(pathOf(found.cmd), found.flags, rest), err
}

// A match is the command that the first words of a command line name.
type match struct {
	cmd   *cobra.Command
	words int      // how many words name it
	habit string   // the key in Habits.Commands that has led to it, or ""
	flags []string // what the habits add
}

// follow moves to the command that a habit names for the next word. It reports whether there is one.
func (m *match) follow(habits map[string]string, word string) bool {
	key := strings.Join(append(pathOf(m.cmd), word), " ")
	means, ok := habits[key]
	if ok {
		cmd, flags, _ := m.cmd.Root().Find(strings.Fields(means))
		m.cmd, m.habit, m.flags = cmd, key, append(m.flags, flags...)
	}
	return ok
}

// followFlag is like follow, for a flag. A habit that has added flags leads on only under its own name. Otherwise
// "head --group", which seems to look at messages, would consume them.
func (m *match) followFlag(habits map[string]string, flag string) {
	if len(m.flags) == 0 {
		m.follow(habits, flag)
	} else if means, ok := habits[m.habit+" "+flag]; ok {
		m.cmd, m.flags, _ = m.cmd.Root().Find(strings.Fields(means))
	}
}

func (h Habits) find(root *cobra.Command, words []string) match {
	// In "get groups", "ls groups" and "delete groups", the second word is a topic.
	if len(words) > 1 && words[0] != "get" && words[0] != "ls" && subcommand(root, words[1]) != nil {
		verb := verbOf(words[0])
		_, isVerb := Verbs[verb]
		swapped := h.descend(root, []string{words[1], verb})
		if isVerb && swapped.words == 2 && (verb != "delete" || len(words) > 2) {
			return swapped
		}
	}
	return h.descend(root, words)
}

func (h Habits) descend(root *cobra.Command, words []string) match {
	m := match{cmd: root}
	for _, word := range words {
		verb := verbOf(word)
		if sub := cmp.Or(subcommand(m.cmd, word), subcommand(m.cmd, nearestVerb[verb])); sub != nil {
			m.cmd = sub
		} else if !m.follow(h.Commands, verb) {
			break
		}
		m.words++
	}
	return m
}

// likeName matches an argument that can't be a misspelt subcommand.
var likeName = regexp.MustCompile(`[/*]|^[0-9]+$`)

// impliedVerb returns the subcommand for a noun that is followed by these words instead of a verb, or nil.
func impliedVerb(noun *cobra.Command, words []string) *cobra.Command {
	if len(words) == 0 {
		return subcommand(noun, "list")
	}
	if !slices.ContainsFunc(words, likeName.MatchString) || RefuseVerb(noun, words[0], "") != nil {
		return nil
	}
	for _, verb := range []string{"run", "show", "list"} {
		if sub := subcommand(noun, verb); sub != nil && sub.Use != verb {
			if !likeName.MatchString(words[0]) && sub.ValidateArgs(words) != nil {
				return nil // the first word is more likely an unknown verb
			}
			return sub
		}
	}
	return nil
}

// translateFlags returns the flags of a command, and then its arguments.
func (h Habits) translateFlags(m match, args []string) ([]string, error) {
	var flags, first, words, last []string
	for len(args) > 0 {
		arg := args[0]
		if args = args[1:]; arg == "--" {
			words = append(words, args...)
			break
		}
		if means, ok := h.Flags[m.habit+" -N"]; ok && countShape.MatchString(arg) {
			arg = means + "=" + arg[1:]
		}
		if !isFlag(arg) {
			words = append(words, arg)
			continue
		}
		name, value, hasValue := cutFlag(arg)
		means, known := h.meaning(m, name)
		switch takesValue := needsValue(m.cmd, means); {
		case !known, takesValue && !hasValue && len(args) == 0:
			return append(flags, arg), nil
		case slices.Contains(argumentsOf(m.cmd), means) && hasValue && !strings.HasPrefix(arg, name+"="):
			return nil, Usagef("%s is ambiguous: write %s %s for the %s, or put -- before an argument that begins with a dash",
				arg, name, value, means)
		case takesValue && !hasValue:
			value, hasValue, args = args[0], true, args[1:]
		case !takesValue && hasValue && !strings.HasPrefix(arg, name+"="): // as in -qy
			hasValue, args = false, slices.Concat([]string{"-" + value}, args)
		}
		switch {
		case means == "":
		case means == asJSON && value == "json":
			flags = append(flags, "--json")
		case means == asJSON && value != "text":
			return nil, Usagef("invalid argument %q for %q flag: want text or json", value, name)
		case means == asJSON:
		case !isFlag(means) && slices.Index(argumentsOf(m.cmd), means) == 0:
			first = append(first, value)
		case !isFlag(means):
			last = append(last, value)
		case hasValue:
			flags = append(flags, means+"="+value)
		default:
			flags = append(flags, means)
		}
	}
	// The value of a flag must not end up in the place of another argument.
	switch names := argumentsOf(m.cmd); {
	case len(last) > 0 && len(first)+len(words) == 0:
		return nil, Usagef("missing argument: %s. Usage: %s", names[0], m.cmd.UseLine())
	case len(first) > 1 && !strings.Contains(m.cmd.Use, names[0]+"..."):
		return nil, Usagef("more than one %s. Usage: %s", names[0], m.cmd.UseLine())
	}
	if words = slices.Concat(first, words, last); len(words) == 0 {
		return flags, nil
	}
	return slices.Concat(flags, []string{"--"}, words), nil
}

// asJSON is the meaning of --output for a command that only has --json.
const asJSON = "text|json"

// meaning returns what a flag means for a command, in the form of Habits.Flags.
func (h Habits) meaning(m match, flag string) (means string, known bool) {
	if means, ok := h.Flags[m.habit+" "+flag]; ok {
		return means, true
	}
	if flag == "--help" || flag == "-h" { // cobra adds them later
		return flag, true
	}
	if name := longName(m.cmd, flag); name != "" {
		return "--" + name, true
	}
	for path := pathOf(m.cmd); ; path = path[:len(path)-1] {
		all, ok := h.Flags[strings.Join(append(slices.Clone(path), flag), " ")]
		for means := range strings.FieldsSeq(all) {
			if name, _, _ := strings.Cut(means, "="); hasFlag(m.cmd, name) || slices.Contains(argumentsOf(m.cmd), means) {
				return means, true
			}
		}
		if ok && all == "" {
			return "", true
		}
		if len(path) == 0 {
			return asJSON, slices.Contains([]string{"-o", "--output", "--format"}, flag) && hasFlag(m.cmd, "--json")
		}
	}
}

// wordsOf returns the arguments before "--" that are neither flags nor their values, and their indexes. The command
// isn't known yet, so a flag has a value unless it is a switch in some command.
func wordsOf(root *cobra.Command, args []string) (words []string, places []int) {
	for i := 0; i < len(args) && args[i] != "--"; i++ {
		if !isFlag(args[i]) {
			words, places = append(words, args[i]), append(places, i)
		} else if name, _, hasValue := cutFlag(args[i]); !hasValue && !isSwitch(root, name) {
			i++
		}
	}
	return words, places
}

func isSwitch(cmd *cobra.Command, flag string) bool {
	return flag == "--help" || flag == "-h" || hasFlag(cmd, flag) && !needsValue(cmd, flag) ||
		slices.ContainsFunc(cmd.Commands(), func(sub *cobra.Command) bool { return isSwitch(sub, flag) })
}

var flagShape, countShape = regexp.MustCompile(`^-[^0-9]`), regexp.MustCompile(`^-[0-9]+$`)

func isFlag(arg string) bool { return flagShape.MatchString(arg) }

// cutFlag splits --name=value, -n=value and -nvalue.
func cutFlag(arg string) (name, value string, hasValue bool) {
	if strings.HasPrefix(arg, "--") {
		return strings.Cut(arg, "=")
	}
	return arg[:2], strings.TrimPrefix(arg[2:], "="), len(arg) > 2
}

// longName returns the name of a flag that is written as --name or -n, or "" if the command has no such flag.
func longName(cmd *cobra.Command, flag string) string {
	if name, ok := strings.CutPrefix(flag, "--"); ok && cmd.Flag(name) != nil {
		return name
	}
	if len(flag) == 2 && flag[0] == '-' {
		if f := cmd.Flags().ShorthandLookup(flag[1:]); f != nil {
			return f.Name
		}
	}
	return ""
}

func hasFlag(cmd *cobra.Command, flag string) bool { return longName(cmd, flag) != "" }

// needsValue reports whether a value follows a flag with this meaning.
func needsValue(cmd *cobra.Command, means string) bool {
	if name := longName(cmd, means); name != "" {
		return cmd.Flag(name).NoOptDefVal == ""
	}
	return means != "" && !isFlag(means)
}

var argumentName = regexp.MustCompile(`[A-Z][A-Z-]*`)

// argumentsOf returns the names of the arguments in a command's usage line.
func argumentsOf(cmd *cobra.Command) []string { return argumentName.FindAllString(cmd.Use, -1) }

// pathOf returns the words that name a command, without the program.
func pathOf(cmd *cobra.Command) []string { return strings.Fields(cmd.CommandPath())[1:] }

// subcommand returns the subcommand with this name or alias, or nil.
func subcommand(cmd *cobra.Command, name string) *cobra.Command {
	for _, sub := range cmd.Commands() {
		if sub.Name() == name || sub.HasAlias(name) {
			return sub
		}
	}
	return nil
}

// verbOf returns the verb of which a word is an alias, or else the word.
func verbOf(word string) string {
	for verb, aliases := range Verbs {
		if slices.Contains(aliases, word) {
			return verb
		}
	}
	return word
}
