package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/internal/disk"
	"chorale/internal/human"
	"chorale/node"
	"chorale/node/backup"
	"chorale/node/replica/datadir"
	"chorale/segments/objects"

	"github.com/spf13/cobra"
)

const backupLong = `Copy the whole cluster into a directory or an object store: messages with their sequence numbers
and times, topics, consumer groups, the deduplication state of producers, retention policies,
tokens and quotas. You can take a backup from any node, while clients are publishing.

Backups are incremental: if DIR has an earlier backup of the same cluster, only new files are
copied. Files that the new backup doesn't need are removed at the end. If the command fails, the
earlier backup is still there, and the next run continues where the failed one stopped.

The command doesn't notice damage in the files that are already in DIR, because it doesn't read
them. So schedule "chorale backup verify" too. If that finds damage, run the backup with
--repair, which reads all files and copies the damaged ones again.

Each run replaces the backup in DIR. To be able to go back to an older state, keep several
generations, such as one directory per day of the week. Each generation is a complete backup.

In place of DIR, you can give s3://BUCKET/PREFIX or gs://BUCKET/PREFIX, with the same parameters
and credentials as for --object-store in "chorale serve". The command then stores each file
temporarily in TMPDIR before it uploads the file. If you start a second backup to the same URL
while one is running, the first backup fails and the second one continues its work.

With --leave-in URL, the backup doesn't copy files that are already in the cluster's object store
(tiered storage), so you need that store to restore the backup. The backup "pins" the objects
that it needs, which stops the cluster from deleting them. The exception is an erasure (chorale
delete --erase): it deletes pinned objects after 7 days (--keep-old-objects in "chorale serve").
Take the backup again within that time, or you can no longer restore it.

With --recipient or --recipients-file, the backup is encrypted to these public keys, in the
format of the tool "age". Make a key pair with age-keygen, and keep the secret key elsewhere:
taking a backup never needs the secret key, but nobody can restore the backup without it. Give
the public keys in each run. If they change, all files are copied again. Files that --leave-in
skips aren't encrypted.

To use a backup, see chorale restore.`

const verifyBackupLong = `Read all files of a backup and compare them with their checksums. No node is needed. A backup
that was taken with --leave-in doesn't contain the data files that are in the cluster's object
store (tiered storage), so the command reads those files from the object store. An encrypted
backup needs --identity.

The exit code is 1 if a file is missing or damaged. Run chorale backup with --repair to copy that
file from the cluster again. However, --repair also updates the backup to the cluster's current
state. So if you need the old state, for example after deleting data by mistake, don't use
--repair. Copy the file from another generation of the backup instead, or restore that
generation.`

const jumpLong = `In the new cluster, the sequence numbers (seqs) of new messages and the lease numbers of consumer
groups (their fencing tokens) continue at a much higher value, so that no number of the old
cluster is used again. That value is calculated from this machine's clock, so the clock must be
right. You can also choose the value with --first-seq. It must be higher than every seq and lease
number that was ever in use.`

const revivedLong = `A restore also brings back what was removed after the backup: revoked tokens and certificates and
the old secrets of rotated tokens are valid, and deleted or erased messages can be read. Revoke,
rotate, delete and erase them again before you start applications or mirrors.`

const firstSeqUsage = "`seq` of the first new message (default: from the clock)"

const restoreLong = `Create a new cluster from a backup. The command fills the data directory of the new cluster's
first node. Sequence numbers, times, topics, producers, retention policies, tokens and quotas stay
the same. The cluster gets a new id, so that nodes and subscribers of the old cluster notice
the change.

` + revivedLong + `

` + jumpLong + `

After the restore, start the first node with the same --id and --data as in this command. Start
each other node with an empty data directory and "chorale serve --join ADDRESS", where ADDRESS is
the gossip address of the first node. Don't run "chorale init". Backups of the new cluster need a
new directory or URL.

For an encrypted backup, give the file with the secret key in --identity. The data directory
isn't encrypted.

A backup that was taken with "chorale backup --leave-in URL" doesn't contain the data files that
the old cluster had already uploaded to its object store (tiered storage, such as an S3 bucket).
After you have restored such a backup, start every node with "chorale serve --object-store URL",
with the URL of that object store. The nodes then read the old files from there, and the leader
copies them to the new cluster's own directory in the object store.

The data directory must be empty or not exist yet. Run the command as the user that will run the
node. A new backup is readable only for its owner, so first let the node's user read it. Outside a
container, you can run the command as root instead, if the directory already belongs to the node's
user. For containers, see deploy/README.md or deploy/helm/README.md. If the restore is
interrupted, run the command again to continue.`

// backupCmd has the flags of "backup", "backup verify" and "restore". Package node/backup does the copying.
type backupCmd struct {
	cli.Connection
	json        bool
	repair      bool   // for backup
	objectStore string // its URL
	id, data    string // for restore
	firstSeq    uint64 // for restore
	keys        backupKeys
}

func newBackupCmd() *cobra.Command {
	var b, v backupCmd
	cmd := &cobra.Command{
		Use:   "backup DIR|URL",
		Short: "Copy the cluster into a directory or an object store",
		Long:  backupLong,
		Example: "  chorale backup /backup/chorale --addr n1.example.org:7070\n  chorale backup s3://my-bucket/backup\n" +
			"  chorale backup /backup/daily/$(date +%u)\n" +
			"  chorale backup /backup/encrypted --recipients-file recipients.txt\n  chorale backup verify /backup/chorale",
		RunE: b.Connected(b.run),
	}
	b.AddFlags(cmd)

	verify := &cobra.Command{
		Use: "verify DIR|URL", Short: "Read a backup and check every file", Long: verifyBackupLong,
		Example: "  chorale backup verify /backup/chorale", RunE: v.verify,
	}
	cmd.AddCommand(verify)

	b.addFlags(cmd)
	v.addFlags(verify)
	b.keys.addRecipientFlags(cmd)
	v.keys.addIdentityFlag(verify)
	cmd.Flags().BoolVar(&b.repair, "repair", false, "check the existing backup's files, and copy damaged ones again")

	// If this flag were called object-store, a node's config file or environment could set it by accident.
	cmd.Flags().StringVar(&b.objectStore, "leave-in", "", "don't copy data files that the object store at this `URL` has")
	verify.Flags().StringVar(&v.objectStore, "object-store", "", movedObjectStore)
	cli.ExperimentalFlags(cmd, "leave-in")
	cli.ExperimentalFlags(verify, "object-store")
	return cmd
}

func newRestoreCmd() *cobra.Command {
	var r backupCmd
	r.id, _ = os.Hostname()
	cmd := &cobra.Command{
		Use:   "restore DIR|URL",
		Short: "Create a new cluster from a backup",
		Long:  restoreLong,
		Example: "  chorale restore /backup/chorale --id n1 --data /var/lib/chorale\n" +
			"  chorale serve --id n1 --data /var/lib/chorale --tls-ca ca.crt \\\n" +
			"    --tls-cert n1.crt --tls-key n1.key --gossip-key-file gossip.key",
		RunE: r.restore,
	}

	r.addFlags(cmd)
	r.keys.addIdentityFlag(cmd)
	cmd.Flags().StringVar(&r.objectStore, "object-store", "", movedObjectStore)
	cli.ExperimentalFlags(cmd, "object-store")
	cmd.Flags().StringVar(&r.id, "id", r.id, "`name` of the node; it can't change later")
	cmd.Flags().StringVar(&r.data, "data", "chorale-data", "data `directory`, which must be new or empty")
	cmd.Flags().Uint64Var(&r.firstSeq, "first-seq", 0, firstSeqUsage)
	return cmd
}

const movedObjectStore = "`URL` of the object store, if it has changed since the backup"

// objectStoreOf returns the function that opens the object store of the backup with this name. Anyone who can write to
// a backup can change its description. So the description alone can't send the operator's credentials to another
// server.
func (b *backupCmd) objectStoreOf(name string) backup.OpenObjectStore {
	return func(recorded string) (objects.Store, error) {
		if endpoint := endpointOf(recorded); b.objectStore == "" && endpoint != "" && endpoint != endpointOf(name) {
			return nil, fmt.Errorf("the backup needs files from %q, and your object store credentials would go to that "+
				"server: if you trust it, give the URL with --object-store", recorded)
		}

		b.objectStore = cmp.Or(b.objectStore, recorded)
		return openObjectStore(b.objectStore)
	}
}

func (b *backupCmd) addFlags(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&b.json, "json", false, "print a JSON object")
	cmd.ValidArgsFunction = cli.FirstArg(cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs))
	cmd.Args = cobra.ExactArgs(1)
}

func (b *backupCmd) run(cmd *cobra.Command, c *client.Client, args []string) error {
	dir := args[0]
	recipients, err := b.keys.recipients(cmd)
	if err != nil {
		return err
	}

	var store objects.Store
	if b.objectStore != "" {
		if store, err = openObjectStore(b.objectStore); err != nil {
			return err
		}
	}

	to, err := openBackup(cmd.Context(), dir, true)
	if err != nil {
		return err
	}
	defer to.close()

	bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "B")
	taken, err := backup.Take{
		To: to.files, Source: admin.New(c), ObjectStore: store, Space: to.space, Repair: b.repair,
		Version: versionString(), Progress: bar.SetOf, Outage: client.ErrUnavailable, Recipients: recipients, Place: to.name,
	}.Run(cmd.Context())
	bar.Close()
	if err != nil {
		return fmt.Errorf("backup %s: %w", dir, diskFull(err))
	}

	// The backup is complete, so the remaining steps only warn if they fail.
	a := admin.New(c)
	// A full backup that replaces one with --leave-in needs no objects, so the cluster may stop keeping them.
	if taken.OldPin != "" {
		if _, err := a.CheckObjects(cmd.Context(), &api.CheckObjectsRequest{Unpin: taken.OldPin}); err != nil {
			fmt.Fprintf(cmd.ErrOrStderr(), "The backup is complete, but its old pin %s (a marker that protects objects from "+
				"deletion) wasn't removed, so the cluster keeps objects that the backup no longer needs: %v\nTo remove the pin, "+
				"use chorale objects --unpin.\n", taken.OldPin, err)
		}
	}

	// An erasure can't reach a backup. With this record, the cluster can name the backups that may have erased bytes.
	record := &api.RecordBackupRequest{Place: to.name, Index: taken.Index, Seq: taken.Seq, Pin: taken.Pin}
	if err := a.RecordBackup(cmd.Context(), record); err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "The backup is complete, but the cluster couldn't record it: %v\n"+
			"If you erase topics later, chorale erasures list may not remind you that this backup still contains them.\n", err)
	}

	if b.json {
		return cli.JSON(cmd.OutOrStdout(), struct {
			backup.Description
			Before      uint64 `json:"seq_before"`
			Copied      int    `json:"copied_files"`
			CopiedBytes int64  `json:"copied_bytes"`
			Bad         int    `json:"damaged_files"`
			Kept        int    `json:"kept_files"`
			Removed     int    `json:"removed_files"`
		}{taken.Description, taken.Before, taken.Copied, taken.CopiedBytes, taken.Bad, taken.Kept, taken.Removed})
	}
	return printTaken(cmd.OutOrStdout(), taken)
}

func printTaken(w io.Writer, taken backup.Taken) error {
	t := cli.Table(w)
	describe(t, taken.Description)
	fmt.Fprintf(t, "copied\t%s, %s, and the cluster's state",
		cli.Plural(taken.Copied, "file"), cli.Bytes(uint64(taken.CopiedBytes)))
	if taken.Bad > 0 {
		fmt.Fprintf(t, "; %d replaced a damaged or missing one", taken.Bad)
	}
	fmt.Fprintf(t, "\nkept\t%s from before\n", cli.Plural(taken.Kept, "file"))
	if taken.Removed > 0 {
		fmt.Fprintf(t, "removed\t%s, no longer needed\n", cli.Plural(taken.Removed, "file"))
	}
	return t.Flush()
}

// describe prints a summary of a backup as rows of a table.
func describe(w io.Writer, d backup.Description) {
	messages := "none"
	if !d.Time.IsZero() {
		messages = fmt.Sprintf("%s to %s, the last at %s",
			cli.Count(d.OldestSeq), cli.Count(d.Seq), d.Time.Local().Format(time.DateTime))
	}

	fmt.Fprintf(w, "cluster\t%s, from node %s\n", d.Cluster, d.Node)
	fmt.Fprintf(w, "messages\t%s\n", messages)
	fmt.Fprintf(w, "contents\t%s, %s\n", cli.Plural(d.Topics, "topic"), cli.Plural(d.Producers, "producer"))
	fmt.Fprintf(w, "size\t%s: the state with the newest messages, and %s with older ones\n",
		cli.Bytes(uint64(d.State.Bytes+d.Bytes)), cli.Plural(d.Files, "file"))
	if d.LeftOutFiles > 0 {
		fmt.Fprintf(w, "left out\t%s, %s, in %s\n",
			cli.Plural(d.LeftOutFiles, "file"), cli.Bytes(uint64(d.LeftOutBytes)), d.ObjectStore)
	}

	if d.Encryption != nil && d.LeftOutFiles > 0 {
		fmt.Fprintf(w, "encrypted\tto %s, except for the files that are left out\n", d.Encryption)
	} else if d.Encryption != nil {
		fmt.Fprintf(w, "encrypted\tto %s\n", d.Encryption)
	}
}

func (b *backupCmd) verify(cmd *cobra.Command, args []string) error {
	identities, err := b.keys.identities()
	if err != nil {
		return err
	}

	from, err := openBackup(cmd.Context(), args[0], false)
	if err != nil {
		return err
	}
	defer from.close()

	bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "B")
	d, bad, err := backup.Verify(cmd.Context(), from.files, b.objectStoreOf(args[0]), bar.SetOf, identities...)
	bar.Close()
	if err != nil {
		return fmt.Errorf("backup %s: %w", args[0], err)
	}

	if err := b.printVerified(cmd.OutOrStdout(), d, bad); err != nil {
		return err
	}
	if len(bad) > 0 {
		return fmt.Errorf("backup %s: %s missing or damaged: run chorale backup with --repair, which also updates it. "+
			"If you need its old state, copy the files from another generation of the backup instead",
			args[0], cli.Plural(len(bad), "file"))
	}
	return nil
}

func (b *backupCmd) printVerified(w io.Writer, d backup.Description, bad []backup.BadFile) error {
	type file struct {
		Name  string `json:"file"`
		First uint64 `json:"first_seq"`
		Last  uint64 `json:"last_seq"`
		Why   string `json:"why"`
	}

	files := []file{}
	for _, f := range bad {
		why := "missing"
		if !errors.Is(f.Why, fs.ErrNotExist) {
			why = f.Why.Error()
		}
		files = append(files, file{f.Name(), f.First, f.Last, why})
	}

	if b.json {
		return cli.JSON(w, struct {
			backup.Description
			Bad []file `json:"bad_files"`
		}{d, files})
	}

	t := cli.Table(w)
	describe(t, d)
	fmt.Fprintf(t, "taken\t%s by version %s\n", d.Taken.Local().Format(time.DateTime), d.Version)
	if len(files) == 0 {
		fmt.Fprintln(t, "result\tall files are intact")
	}
	for _, f := range files {
		fmt.Fprintf(t, "damaged\tmessages %s to %s, %s: %s\n", cli.Count(f.First), cli.Count(f.Last), f.Name, f.Why)
	}
	return t.Flush()
}

func (b *backupCmd) restore(cmd *cobra.Command, args []string) error {
	if err := node.CheckID(b.id); err != nil {
		return configError(err)
	}
	identities, err := b.keys.identities()
	if err != nil {
		return err
	}

	from, err := openBackup(cmd.Context(), args[0], false)
	if err != nil {
		return err
	}
	defer from.close()

	bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "B")
	var target *datadir.Restore
	d, cluster, err := backup.Restore{
		From: from.files, Space: freeSpace(b.data), Progress: bar.SetOf, OpenObjectStore: b.objectStoreOf(args[0]),
		Identities: identities,
		Open: func(cluster string) (_ backup.Target, err error) {
			if target, err = datadir.BeginRestore(b.data, b.id, cluster); err != nil {
				return nil, err
			}
			target.FirstSeq = b.firstSeq
			return target, nil
		},
	}.Run(cmd.Context())
	bar.Close()
	if err != nil {
		return fmt.Errorf("restore %s: %w", args[0], diskFull(err))
	}
	defer fmt.Fprintf(cmd.ErrOrStderr(), "\nWARNING: the backup was taken at %s.\n%s\n", localTime(d.Taken), revivedLong)

	if b.json {
		return cli.JSON(cmd.OutOrStdout(), struct {
			Node    string `json:"node_id"`
			Data    string `json:"data"`
			Cluster string `json:"cluster_id"`
			From    string `json:"from_cluster_id"`
			Seq     uint64 `json:"seq"`
			First   uint64 `json:"first_seq"`
			Files   int    `json:"files"`
			Bytes   int64  `json:"bytes"`
		}{b.id, b.data, fmt.Sprintf("%x", cluster), d.Cluster, d.Seq, target.FirstSeq, d.Files, d.Bytes})
	}

	t := cli.Table(cmd.OutOrStdout())
	describe(t, d)
	fmt.Fprintf(t, "new cluster\t%x, with node %s in %s\n", cluster, b.id, b.data)
	fmt.Fprintf(t, "next seq\t%d\n", target.FirstSeq)
	if err := t.Flush(); err != nil {
		return err
	}

	_, err = fmt.Fprint(cmd.OutOrStdout(), b.startAdvice(target.HasTokens))
	if err == nil && d.LeftOutFiles > 0 {
		_, err = fmt.Fprintf(cmd.OutOrStdout(),
			"Old messages are in the object store, so add this to both commands:  --object-store %s\n",
			human.Quote(b.objectStore))
	}
	return err
}

// startAdvice says how to start a restored cluster. Tokens protect nothing without TLS, so with them each way has it.
func (b *backupCmd) startAdvice(hasTokens bool) string {
	flags := ""
	tls := "For TLS, add --tls-ca, --tls-cert, --tls-key and --gossip-key-file to both.\n"
	systemd := "If the nodes are systemd services, start those instead:"
	if hasTokens {
		flags = " \\\n    --tls-ca CA_FILE --tls-cert CERT_FILE --tls-key KEY_FILE --gossip-key-file GOSSIP_KEY_FILE"
		tls = "The backup has tokens, which protect the data only with TLS. See chorale certs for the files.\n"
		systemd = "If the nodes are systemd services, check that /etc/chorale/chorale.conf sets these four flags,\n" +
			"which it doesn't as installed. Then start those services instead:"
	}

	return fmt.Sprintf("\nStart it with:  chorale serve --id %s --data %s%s\n", b.id, human.Word(b.data), flags) +
		"Add others with:  chorale serve --id ID --data EMPTY --join HOST:GOSSIP_PORT" + flags + "\n" +
		tls + systemd + "  systemctl enable --now chorale\n"
}

// diskFull adds advice to a disk-full error.
func diskFull(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return fmt.Errorf("%w: free some space, and run the same command again to continue", err)
	}
	return err
}

func freeSpace(dir string) backup.Space {
	return func() (int64, error) {
		s, err := disk.SpaceOf(dir)
		return s.Free, err
	}
}
