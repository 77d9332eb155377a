// Package cli provides what the commands share: flag types, configuration, connections to a cluster,
// prompts and output formatting.
package cli

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chorale/internal/certs"
)

const envPrefix = "CHORALE_"

// commandLineOnly are the flags that neither the environment nor the config file can set. A persistent "yes" would
// confirm every deletion.
var commandLineOnly = []string{"config", "help", "version", "yes"}

// homonyms lists the commands in which a flag means something else than the setting of that name. There, only the
// command line can set it. For example, CHORALE_ID names a node, and must not select a dead letter.
var homonyms = map[string][]string{
	"data":   {"bench"},
	"dir":    {"certs"},
	"grace":  {"tokens"}, // a forgotten setting must not keep a leaked secret valid
	"id":     {"groups"},
	"limit":  {"certs", "groups dead-letters"},
	"name":   {"import"},
	"stores": {"explain"},
	"topics": {"inspect"},
	"ttl":    {"certs", "tokens rotate"},
	"wait":   {"erasures"},
}

// IsSetting reports whether the environment and the config file can set a flag of a command.
func IsSetting(cmd *cobra.Command, flag string) bool {
	_, path, _ := strings.Cut(cmd.CommandPath()+" ", " ")
	within := func(parent string) bool { return strings.HasPrefix(path, parent+" ") }
	return !slices.Contains(commandLineOnly, flag) && !slices.ContainsFunc(homonyms[flag], within)
}

// otherVariables have the prefix of settings, but are meant for other programs: compose.yaml reads CHORALE_IMAGE.
var otherVariables = []string{"CHORALE_IMAGE"}

// setting is a value from the environment or the config file.
type setting struct {
	value string
	place string // where the value came from, for error messages; such as "CHORALE_ADDR" or "chorale.conf:3: addr"
}

// source returns the setting for a flag, if it has one.
type source func(flag string) (setting, bool)

// sources is a list in order of precedence.
type sources []source

func (all sources) lookup(flag string) (setting, bool) {
	for _, source := range all {
		if s, ok := source(flag); ok {
			return s, true
		}
	}
	return setting{}, false
}

// Apply fills in the flags that the command line didn't set. It looks in the environment first, then in the config
// file. Connection flags can also come from a context, which is a saved connection: chooseContext says from which.
func Apply(cmd *cobra.Command) error {
	file, err := configFile(cmd)
	if err != nil {
		return err
	}
	warnUnknown(cmd)
	return apply(cmd, file)
}

// ConnectionTo returns the connection that a command of chorale would have with these addresses and TLS files on its
// command line. It is for other programs, whose remaining flags must not come from chorale's settings.
func ConnectionTo(addresses []string, tls certs.Files) (*Connection, error) {
	// Settings are values of flags, so a temporary command parses them into n.
	var cmd cobra.Command
	n := new(Connection)
	n.AddFlags(&cmd)

	given := map[string]string{
		"addr": strings.Join(addresses, ","), "tls-ca": tls.CA, "tls-cert": tls.Cert, "tls-key": tls.Key,
	}
	for flag, value := range given {
		if value == "" {
			continue
		}
		if err := cmd.Flags().Set(flag, value); err != nil {
			return nil, &UsageError{err}
		}
	}

	var file map[string]setting
	if path := os.Getenv(EnvName("config")); path != "" {
		var err error
		if file, err = readConfig(path, nil, parseValue); err != nil { // only chorale knows all of its keys
			return nil, err
		}
	}
	return n, apply(&cmd, file)
}

// apply is Apply with the settings of the config file.
func apply(cmd *cobra.Command, file map[string]setting) error {
	find, err := withContext(cmd, sources{fromEnv, fromFile(file)}, contextKeys())
	if err != nil {
		return err
	}

	// If --tls-cert is on the command line, use a token only if it is on the command line too. Otherwise a saved token
	// would override the certificate, because nodes prefer tokens.
	// In the same way, a saved token would override --token-file.
	if cmd.Flags().Changed("token-file") {
		skip(cmd, "token")
	}
	if cert := cmd.Flag("tls-cert"); cert != nil && cert.Value.String() != "" {
		skip(cmd, "token")
		skip(cmd, "token-file")
	}
	return fill(cmd, find)
}

// skip makes fill leave a flag as it is, if the command has it.
func skip(cmd *cobra.Command, name string) {
	if f := cmd.Flag(name); f != nil {
		f.Changed = true
	}
}

// SetBy returns the environment variable or the place in the config file that sets a flag, or "".
func SetBy(cmd *cobra.Command, flag string) string {
	file, _ := configFile(cmd) // Apply has reported any error
	s, _ := sources{fromEnv, fromFile(file)}.lookup(flag)
	return s.place
}

// fill sets each flag that isn't set yet from a source, and then checks which flags exclude or need each other.
func fill(cmd *cobra.Command, find source) (err error) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		s, ok := find(f.Name)
		if err != nil || !ok || f.Changed || !IsSetting(cmd, f.Name) {
			return
		}
		if bad := f.Value.Set(s.value); bad != nil {
			err = Usagef("%s = %q: %w", s.place, s.value, bad)
		}
		f.Changed = true
	})

	if err == nil {
		if bad := cmd.ValidateFlagGroups(); bad != nil {
			err = &UsageError{bad}
		}
	}
	return err
}

// fromEnv returns the value of a flag from the environment. Kubernetes and Docker set
// CHORALE_PORT to something like tcp://10.0.0.9:7070 if a service is called chorale. Such a value isn't meant for
// --port, so fromEnv ignores it.
func fromEnv(flag string) (setting, bool) {
	value := os.Getenv(EnvName(flag))
	serviceLink := strings.HasSuffix(flag, "port") && strings.Contains(value, "://")
	if value != "" && !serviceLink {
		return setting{value, EnvName(flag)}, true
	}
	return setting{}, false
}

func fromFile(file map[string]setting) source {
	return func(flag string) (setting, bool) {
		s, ok := file[flag]
		return s, ok
	}
}

// EnvName returns the environment variable of a flag, such as CHORALE_TIP_SIZE for tip-size.
func EnvName(flag string) string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// warnUnknown warns of environment variables that look like misspelt settings. It ignores other unknown variables,
// because Kubernetes sets variables with the same prefix for a service called chorale.
func warnUnknown(cmd *cobra.Command) {
	known := []string{"CONFIG"}
	for _, name := range flagNames(cmd.Root()) {
		known = append(known, strings.TrimPrefix(EnvName(name), envPrefix))
	}

	for _, v := range os.Environ() {
		name, value, _ := strings.Cut(v, "=")
		word, ours := strings.CutPrefix(name, envPrefix)
		if value == "" || !ours || slices.Contains(known, word) || slices.Contains(otherVariables, name) {
			continue
		}
		if hint := didYouMean(word, known, envPrefix); hint != "" {
			fmt.Fprintf(cmd.ErrOrStderr(), "chorale: ignoring unknown variable %s%s\n", name, hint)
		}
	}
}

// configFile reads the file named by --config or CHORALE_CONFIG, if there is one.
func configFile(cmd *cobra.Command) (map[string]setting, error) {
	path := cmp.Or(cmd.Flag("config").Value.String(), os.Getenv(EnvName("config")))
	if path == "" {
		return nil, nil
	}
	if err := checkPath(path); err != nil {
		return nil, Usagef("--config: %w", err)
	}
	return readConfig(path, flagNames(cmd.Root()), parseValue)
}

// flagNames lists the flags of all commands. The config file may set any of them, so a node and the clients on the
// same machine can share one file. Each command uses only its own keys.
func flagNames(root *cobra.Command) []string {
	names := map[string]bool{}
	var visit func(*cobra.Command)
	visit = func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) { names[f.Name] = true })
		for _, sub := range c.Commands() {
			visit(sub)
		}
	}
	visit(root)

	for _, name := range commandLineOnly {
		delete(names, name)
	}
	return slices.Sorted(maps.Keys(names))
}
