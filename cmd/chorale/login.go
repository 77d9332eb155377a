package main

import (
	"errors"
	"fmt"
	"path/filepath"

	"chorale/cmd/internal/cli"
	"chorale/node/service/openid"

	"github.com/spf13/cobra"
)

const loginLong = `Log in with single sign-on, at the cluster's OpenID Connect (OIDC) provider. The command shows a
URL and a code. Open the URL in any browser, also on another machine, and confirm the code.

The login is saved in a context (a named connection), so create one first with "chorale contexts
create". All commands that use this context then have the rights that the cluster grants to your
groups at the provider, and renew the login when necessary. Only the first login of a context
needs the --oidc flags.

At the provider, the OAuth client of --oidc-client-id must be a public client that allows the
device authorization flow. If the nodes run with a different --oidc-client-id, add this client's
ID to their --oidc-audiences.

--print writes a current JWT to standard output, for other programs. It begins no new login.`

const loginExample = `  chorale login --context prod --oidc-issuer https://login.example.org --oidc-client-id chorale
  curl -H "Authorization: Bearer $(chorale login --print)" https://n1.example.org:7071/v1/status`

const logoutLong = `Delete the JWT and the refresh token of a context, and ask the provider to revoke the refresh
token. A copy of the JWT works until it expires.`

type loginCmd struct {
	cli.Connection
	given       cli.Login // the --oidc flags
	json, print bool

	// Set by open.
	contexts cli.Contexts
	name     string     // of the context
	saved    *cli.Login // nil if the context has never had a login
}

func newLoginCmd() *cobra.Command {
	var l loginCmd
	cmd := l.command(&cobra.Command{
		Use: "login", Short: "Log in at the cluster's OpenID Connect provider", Long: loginLong, Example: loginExample,
		RunE: l.login,
	})
	f := cmd.Flags()
	f.StringVar(&l.given.Issuer, "oidc-issuer", "", "`URL` of the provider")
	f.StringVar(&l.given.ClientID, "oidc-client-id", "", "`ID` of a public OAuth client at the OIDC provider")
	f.StringSliceVar(&l.given.Scopes, "oidc-scopes", []string{"profile", "email", "offline_access"}, "`scopes` to ask for")
	f.StringVar(&l.given.CAFile, "oidc-ca", "", "`file` with the OIDC provider's CAs, instead of the system's")
	f.BoolVar(&l.print, "print", false, "print a valid JWT of the existing login, and don't log in again")
	return cmd
}

func newLogoutCmd() *cobra.Command {
	var l loginCmd
	return l.command(&cobra.Command{Use: "logout", Short: "End the login of a context", Long: logoutLong, RunE: l.logout})
}

func (l *loginCmd) command(cmd *cobra.Command) *cobra.Command {
	cmd.Args = cobra.NoArgs
	l.AddFlags(cmd)
	cmd.Flags().BoolVar(&l.json, "json", false, "print a JSON object")
	return cmd
}

// open finds the context and its login.
func (l *loginCmd) open(cmd *cobra.Command) (err error) {
	l.name = cmd.Flag("context").Value.String()
	if l.name == cli.NoContext {
		return cli.Usagef("can't log in without a context (a saved connection): create one with chorale contexts create, " +
			"and name it with --context")
	}

	l.contexts, err = cli.UserContexts()
	if err == nil {
		l.saved, err = l.contexts.Login(l.name)
	}
	return err
}

// settings returns the flags, and what the last login has used in place of the missing ones.
func (l *loginCmd) settings(cmd *cobra.Command) (_ *cli.Login, err error) {
	next := l.given
	changed := cmd.Flags().Changed
	if old := l.saved; old != nil && (!changed("oidc-issuer") || next.Issuer == old.Issuer) {
		next.Issuer = old.Issuer
		if !changed("oidc-client-id") {
			next.ClientID = old.ClientID
		}
		if !changed("oidc-scopes") {
			next.Scopes = old.Scopes
		}
		if !changed("oidc-ca") {
			next.CAFile = old.CAFile
		}
	}

	if next.Issuer == "" || next.ClientID == "" {
		return nil, cli.Usagef("missing --oidc-issuer or --oidc-client-id: ask the cluster's operator for both")
	}
	if err := openid.CheckURL(next.Issuer); err != nil {
		return nil, cli.Usagef("--oidc-issuer: %w", err)
	}
	if next.CAFile != "" {
		next.CAFile, err = filepath.Abs(next.CAFile)
	}
	return &next, err
}

func (l *loginCmd) login(cmd *cobra.Command, _ []string) error {
	if err := l.open(cmd); err != nil {
		return err
	}
	if l.print {
		return l.printJWT(cmd)
	}

	// A command uses the login only if it has no other credentials.
	if l.Token != "" || l.TokenFile != "" || l.TLS.Cert != "" {
		return errors.New("commands would ignore the login, because a token or a client certificate is set: " +
			"remove it from the context and the environment")
	}

	next, err := l.settings(cmd)
	if err != nil {
		return err
	}
	err = next.Begin(cmd.Context(), func(page, code string) {
		fmt.Fprintf(cmd.ErrOrStderr(), "Open %s and confirm the code %s\n", page, code)
	})
	if err == nil {
		err = l.contexts.SaveLogin(cmd.Context(), l.name, next)
	}
	if err != nil {
		return err
	}

	user := next.User()
	if next.RefreshToken == "" {
		fmt.Fprintln(cmd.ErrOrStderr(), "The provider gave no refresh token, so the login ends when its JWT expires.")
	}

	// Check now that the cluster accepts the login.
	c, err := l.Connect(cmd.Context())
	if err != nil {
		return fmt.Errorf("you are logged in as %s, but can't use the cluster: %w", user.Name(), err)
	}
	defer c.Close()

	if l.json {
		return cli.JSON(cmd.OutOrStdout(),
			map[string]string{"context": l.name, "person": user.Name(), "subject": user.Subject})
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Logged in as %s, for context %s.\n", user.Name(), l.name)
	return err
}

func (l *loginCmd) printJWT(cmd *cobra.Command) error {
	if l.saved == nil {
		return fmt.Errorf("context %s has no login: run chorale login without --print", l.name)
	}
	jwt, err := l.contexts.LoginSource(l.name)(cmd.Context())
	if err != nil {
		return err
	}

	if l.json {
		return cli.JSON(cmd.OutOrStdout(), map[string]string{"context": l.name, "jwt": jwt})
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), jwt)
	return err
}

func (l *loginCmd) logout(cmd *cobra.Command, _ []string) error {
	if err := l.open(cmd); err != nil {
		return err
	}
	if l.saved == nil {
		return fmt.Errorf("context %s has no login", l.name)
	}

	// Keep the provider's settings, so that the next login needs no flags.
	settings := *l.saved
	settings.IDToken, settings.RefreshToken = "", ""
	if err := l.contexts.SaveLogin(cmd.Context(), l.name, &settings); err != nil {
		return err
	}

	if err := l.saved.Revoke(cmd.Context()); err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "chorale: a copy of the refresh token may still work: %v\n", err)
	}

	if l.json {
		return cli.JSON(cmd.OutOrStdout(), map[string]string{"context": l.name})
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), "Logged out of context %s.\n", l.name)
	return err
}
