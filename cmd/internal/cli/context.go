package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"chorale/internal/certs"
	"chorale/internal/disk"
	"chorale/internal/textfile"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// NoContext is the reserved name that selects no context.
const NoContext = "none"

const (
	contextSuffix = ".conf"
	currentFile   = "current" // holds the name of the current context
)

var (
	contextName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)
	// pathFlags are saved as absolute paths, so that a context works in every directory.
	pathFlags = []string{"tls-ca", "tls-cert", "tls-key", "token-file"}
	// secretFlags are never shown.
	secretFlags = []string{"token"}
)

// Contexts is a directory of contexts. A context is a config file with the connection flags for one cluster.
type Contexts string

// UserContexts returns the user's directory of contexts, which may not exist yet.
func UserContexts() (Contexts, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("can't find the directory for contexts: %w", err)
	}
	return Contexts(filepath.Join(dir, "chorale", "contexts")), nil
}

// CurrentContext returns the name of the user's current context, or NoContext.
func CurrentContext() (string, error) {
	c, err := UserContexts()
	if err != nil {
		return NoContext, nil // services and containers often have no home directory
	}

	name, err := textfile.Read(filepath.Join(string(c), currentFile), textfile.SettingsBytes)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return NoContext, nil
	}
	if err != nil {
		return "", fmt.Errorf("can't read the current context: %w. Use --addr to connect without it", err)
	}
	return textfile.Value(name), nil
}

// ContextFlags returns a new set of the flags that a context can hold.
func ContextFlags() *pflag.FlagSet {
	var cmd cobra.Command
	new(Connection).AddFlags(&cmd)
	flags := pflag.NewFlagSet("context", pflag.ContinueOnError)
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "context" {
			flags.AddFlag(f)
		}
	})
	return flags
}

func contextKeys() (keys []string) {
	ContextFlags().VisitAll(func(f *pflag.Flag) { keys = append(keys, f.Name) })
	return keys
}

// File returns the path of a context.
func (c Contexts) File(name string) string { return filepath.Join(string(c), name+contextSuffix) }

// Names lists the contexts.
func (c Contexts) Names() (names []string, err error) {
	files, err := os.ReadDir(string(c))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, f := range files {
		if name, ok := strings.CutSuffix(f.Name(), contextSuffix); ok && contextName.MatchString(name) {
			names = append(names, name)
		}
	}
	return names, err
}

// check returns an error unless the context exists.
func (c Contexts) check(name string) error {
	names, err := c.Names()
	if err == nil && !slices.Contains(names, name) {
		return Usagef("unknown context %q: see chorale contexts list%s", name, didYouMean(name, names, ""))
	}
	return err
}

// Save creates or replaces a context with the flags that are set. Only the user can read its file.
func (c Contexts) Save(name string, flags *pflag.FlagSet) (err error) {
	if !contextName.MatchString(name) || name == NoContext {
		return Usagef(
			"invalid context name %q: want up to 64 letters, digits, '.', '_' and '-', such as prod-eu. %q is reserved",
			name, NoContext)
	}

	var text []byte
	flags.VisitAll(func(f *pflag.Flag) {
		value := f.Value.String()
		if err != nil || !f.Changed || value == "" {
			return
		}

		if slices.Contains(pathFlags, f.Name) && value != certs.SystemRoots {
			if value, err = filepath.Abs(value); err == nil {
				_, err = os.Stat(value)
			}
		}
		if strings.ContainsAny(value, "\r\n") {
			err = errors.New("the value must be a single line")
		}
		if err != nil {
			err = Usagef("--%s: %w", f.Name, err)
		}
		text = fmt.Appendf(text, "%s = \"%s\"\n", f.Name, value)
	})

	if err == nil {
		err = c.forgetLogin(name) // the name may stand for another cluster now
	}
	if err != nil {
		return err
	}
	return c.write(name+contextSuffix, text)
}

func (c Contexts) write(file string, text []byte) error {
	if err := os.MkdirAll(string(c), 0o700); err != nil {
		return err
	}
	return disk.WriteBytes(disk.OS(string(c)), ".", file, text)
}

func (c Contexts) read(name string, keys []string) (map[string]setting, error) {
	if err := c.check(name); err != nil {
		return nil, err
	}
	return readConfig(c.File(name), keys, parseSavedValue)
}

// Show returns the settings of a context, with secrets hidden.
func (c Contexts) Show(name string) (map[string]string, error) {
	settings, err := c.read(name, contextKeys())
	return hideSecrets(settings), err
}

func hideSecrets(settings map[string]setting) map[string]string {
	out := map[string]string{}
	for key, s := range settings {
		out[key] = s.value
		if slices.Contains(secretFlags, key) {
			out[key] = "(hidden)"
		}
	}
	return out
}

// Use makes a context the current one. The name can be NoContext.
func (c Contexts) Use(name string) error {
	if err := c.check(name); err != nil && name != NoContext {
		return err
	}
	return c.write(currentFile, []byte(name+"\n"))
}

// Remove deletes a context. If it is the current one, there is no current context afterwards.
func (c Contexts) Remove(name string) error {
	if err := c.check(name); err != nil {
		return err
	}

	current, err := CurrentContext()
	if current == name {
		err = c.Use(NoContext)
	}
	if err != nil {
		return err
	}
	return errors.Join(c.forgetLogin(name), os.Remove(c.File(name)))
}

// CompleteContexts completes the name of a context.
func CompleteContexts(*cobra.Command, []string, string) (names []string, _ cobra.ShellCompDirective) {
	if c, err := UserContexts(); err == nil {
		names, _ = c.Names() // a shell can't show errors
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

func addContextFlag(cmd *cobra.Command, value *contextFlag) {
	cmd.Flags().Var(value, "context", "use the saved connection (context) with this `name`")
	if err := cmd.RegisterFlagCompletionFunc("context", CompleteContexts); err != nil {
		panic(err) // there is no such flag
	}
}

// chooseContext returns the context for a command, and the sources that can override its settings. The first source
// that names a context or an address decides. A command with its own addresses gets only a candidate, whose credentials
// it can't use before Connection.matchContext has checked these addresses.
func chooseContext(cmd *cobra.Command, all sources) (chosen contextFlag, above sources, err error) {
	switch f := cmd.Flags(); {
	case f.Changed("context"):
		chosen.name = f.Lookup("context").Value.String()
		if f.Changed("addr") && chosen.name != NoContext {
			chosen.candidate = chosen.name
		}
		return chosen, nil, nil
	case f.Changed("addr"):
		return defaultAsCandidate(all), nil, nil
	}

	for i, source := range all {
		context, hasContext := source("context")
		addr, hasAddr := source("addr")
		switch {
		case hasContext && hasAddr && context.value != NoContext:
			return chosen, nil, Usagef("both %s and %s name a cluster: remove one, or choose with --context or --addr",
				context.place, addr.place)
		case hasContext:
			return contextFlag{name: context.value}, all[:i+1], nil
		case hasAddr:
			return defaultAsCandidate(all), nil, nil
		}
	}

	chosen.name, err = CurrentContext()
	return chosen, all, err
}

// defaultAsCandidate chooses no context. The candidate is the one that the command would use without its addresses.
func defaultAsCandidate(all sources) contextFlag {
	name, _ := CurrentContext() // an address must work even if the contexts are unreadable
	if s, ok := all.lookup("context"); ok {
		name = s.value
	}

	if name == NoContext {
		name = ""
	}
	return contextFlag{name: NoContext, candidate: name}
}

// withContext returns a source that takes the given keys from the command's context, if it has one. It also sets
// --context to the name of that context.
func withContext(cmd *cobra.Command, all sources, keys []string) (source, error) {
	flag := cmd.Flags().Lookup("context")
	if flag == nil {
		return all.lookup, nil
	}

	chosen, above, err := chooseContext(cmd, all)
	*flag.Value.(*contextFlag) = chosen
	flag.Changed = true
	if err != nil || chosen.name == NoContext {
		return all.lookup, err
	}

	c, err := UserContexts()
	if err != nil {
		return nil, err
	}
	saved, err := c.read(chosen.name, keys)
	connection := append(slices.Clone(above), fromFile(saved))
	return func(flag string) (setting, bool) {
		if slices.Contains(keys, flag) {
			return connection.lookup(flag)
		}
		return all.lookup(flag)
	}, err
}
