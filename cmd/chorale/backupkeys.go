package main

import (
	"fmt"
	"strings"

	"chorale/cmd/internal/cli"
	"chorale/internal/textfile"
	"chorale/node/backup"

	"filippo.io/age"
	"github.com/spf13/cobra"
)

// Backups are encrypted with age, a format for encrypting files. In its terms, a recipient is a public key, which is
// all that "chorale backup" needs. An identity is a secret key, which "restore" and "backup verify" need.

// backupKeys has the flags that encrypt and decrypt a backup. They have the names of the flags of age.
type backupKeys struct {
	publicKeys     []string
	recipientsFile string
	identityFile   string
}

func (k *backupKeys) addRecipientFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringArrayVar(&k.publicKeys, "recipient", nil, "encrypt to this public `key` from age-keygen; can be repeated")
	f.StringVar(&k.recipientsFile, "recipients-file", "", "encrypt to the public keys in this `file`, one per line")
}

func (k *backupKeys) addIdentityFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&k.identityFile, "identity", "", "decrypt with a secret key in this `file` from age-keygen")
}

// recipients returns the public keys. An empty value is an error, so that a script's unset variable can't turn
// encryption off.
func (k *backupKeys) recipients(cmd *cobra.Command) (list []age.Recipient, _ error) {
	for _, key := range k.publicKeys {
		r, err := backup.ParseRecipient(key)
		if err != nil {
			return nil, cli.Usagef("--recipient: %w", err)
		}
		list = append(list, r)
	}

	if k.recipientsFile == "" && !cmd.Flags().Changed("recipients-file") {
		return list, nil
	}
	text, err := textfile.Read(k.recipientsFile, textfile.SettingsBytes)
	if err != nil {
		return nil, fmt.Errorf("--recipients-file: %w", err)
	}

	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		r, err := backup.ParseRecipient(line)
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", k.recipientsFile, i+1, err)
		}
		list = append(list, r)
	}

	if len(list) == len(k.publicKeys) {
		return nil, fmt.Errorf("%s has no public key: add the output of age-keygen -y to that file", k.recipientsFile)
	}
	return list, nil
}

// identities returns the secret keys. Its errors quote none.
func (k *backupKeys) identities() ([]age.Identity, error) {
	if k.identityFile == "" {
		return nil, nil
	}
	// The error for a missing file would print the key.
	if strings.HasPrefix(strings.ToUpper(k.identityFile), "AGE-SECRET-KEY-") {
		return nil, cli.Usagef("--identity is a secret key: give the name of a file that has the key")
	}

	text, err := textfile.Read(k.identityFile, textfile.SettingsBytes)
	if err != nil {
		return nil, fmt.Errorf("--identity: %w", err)
	}

	list, err := age.ParseIdentities(strings.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("--identity: %s isn't a file from age-keygen, with a line that begins with "+
			"AGE-SECRET-KEY-: if it has a passphrase, use --identity <(age --decrypt FILE)", k.identityFile)
	}
	return list, nil
}
