package main

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"chorale/client"
	"chorale/cmd/internal/cli"

	"github.com/klauspost/compress/zstd"
	"github.com/spf13/cobra"
)

const exportLong = `Write the messages that match the filters to a file or to stdout, and stop at the newest one.
chorale import reads the result. So do DuckDB, pandas and jq.

The name of --file chooses the format, unless you set --format:

  NAME.parquet   Parquet, with the columns seq, prev, time, topic, publisher, headers and payload
  NAME.jsonl     JSON lines, with the same fields; also .ndjson, .json or no extension

Add .gz or .zst to compress JSON lines. Any other extension needs --format.

A payload that isn't UTF-8 is in payload_binary (Parquet) or payload_base64 (JSON). The field
payload is then null. The file appears only when it is complete. It replaces an earlier one, and
keeps that file's permissions.

Deleted topics are left out. The command lists on stderr the deletions that happened within the
exported part of the stream.

--from and --until choose a part of the stream by sequence number (seq), time or age, and --where
selects messages by their content. "chorale subscribe --help" explains all three. A date means
00:00, and a range includes both its ends, so all of January is --from 2026-01-01 --until
'2026-01-31 23:59:59.999999'. With --from latest, you get the last message of each topic. To copy a
whole cluster with its seqs and times, use chorale backup.`

const exportExample = `  chorale export 'orders/**' --file orders.parquet
  chorale export 'orders/**' --from -1d --where 'json.total > 100' --file large.jsonl.zst
  chorale export 'config/**' --from latest | chorale import - --context staging`

const lateFieldWarning = `WARNING: a field has its first value in line %d. Query engines guess types from the first
lines, so they can fail on that field. Let them sample the whole file, or export Parquet.
`

const formatParquet = "parquet"

type exportCmd struct {
	cli.Connection
	file          string
	format        cli.Choice
	from          cli.From
	until         cli.Moment
	where         whereFlags
	allowGaps     bool
	stopAtDeleted bool
	compress      bool
	json          bool
}

func newExportCmd() *cobra.Command {
	e := exportCmd{format: cli.Choice{Allowed: []string{formatJSON, formatParquet}}}
	cmd := &cobra.Command{
		Use:     "export FILTER...",
		Short:   "Write messages to a file, as JSON lines or Parquet",
		Long:    exportLong,
		Example: exportExample,
		Args:    cli.Filters(1),
		RunE:    e.Connected(e.run),
	}

	e.AddFlags(cmd)
	f := cmd.Flags()
	f.StringVarP(&e.file, "file", "f", "", "write to this `file` instead of stdout")
	f.Var(&e.format, "format", "format of the output")
	f.Var(&e.from, "from", "start at first, latest, SEQ, TIME or -AGE")
	f.Var(&e.until, "until", "stop at SEQ, TIME or -AGE")
	e.where.add(cmd, "export only the messages for which this `condition` is true")
	f.BoolVar(&e.allowGaps, "allow-gaps", false, "warn and continue if retention has deleted unread messages")
	addStopFlag(cmd, &e.stopAtDeleted)
	f.BoolVar(&e.compress, "compress", false, "ask the node to compress the messages, for slow links")
	f.BoolVar(&e.json, "json", false, "print what was written as a JSON object; needs --file")
	e.AddStaleFlag(cmd)
	cmd.ValidArgsFunction = cli.CompleteTopics(&e.Connection)
	cli.CompleteFlag(cmd, "from", "first", "latest")
	return cmd
}

// check validates the flags, and chooses the format.
func (e *exportCmd) check(cmd *cobra.Command) error {
	if filepath.Ext(e.file) == ".parquet" {
		e.format.Value = cmp.Or(e.format.Value, formatParquet)
	}

	info, err := os.Stat(e.file)
	switch isParquet := e.format.Value == formatParquet; {
	case e.from.IsTip():
		return cli.Usagef("--from %s skips all stored messages: choose an older start, "+
			"or use chorale subscribe for new messages", &e.from)
	case e.json && e.file == "":
		return cli.Usagef("--json prints a summary, so the messages need a --file. For JSON lines on stdout, leave it out")
	case isParquet && e.file == "" && cli.IsTerminal(cmd.OutOrStdout()):
		return cli.Usagef("Parquet is binary: add --file NAME.parquet")
	case isParquet && slices.Contains([]string{".gz", ".zst"}, filepath.Ext(e.file)):
		return cli.Usagef("--file %s: a Parquet file is compressed already, so name it NAME.parquet", e.file)
	case err == nil && !info.Mode().IsRegular():
		return cli.Usagef("--file %s: want a regular file, or a new name. To write to a pipe, use stdout", e.file)
	case e.format.Value == "" && !namesJSON(e.file):
		return cli.Usagef("--file %s: export writes only JSON lines and Parquet. "+
			"Name the file NAME.jsonl or NAME.parquet, or set --format", e.file)
	}
	return nil
}

// namesJSON reports whether a file of this name can have JSON lines without misleading its reader.
func namesJSON(file string) bool {
	plain := strings.TrimSuffix(strings.TrimSuffix(file, ".gz"), ".zst")
	return slices.Contains([]string{"", ".jsonl", ".ndjson", ".json"}, filepath.Ext(plain))
}

// exported says what an export has written.
type exported struct {
	Messages uint64  `json:"messages"`
	Bytes    uint64  `json:"bytes"` // of the payloads
	Until    uint64  `json:"until_seq"`
	Seconds  float64 `json:"seconds"`
}

func (e *exportCmd) run(cmd *cobra.Command, c *client.Client, filters []string) error {
	if err := cmp.Or(e.check(cmd), cli.SettleRange(&e.from, &e.until)); err != nil {
		return err
	}

	errs := cmd.ErrOrStderr()
	begun := time.Now()
	bar := &cli.Progress{}
	if e.file != "" || !cli.IsTerminal(cmd.OutOrStdout()) {
		bar = cli.NewProgress(errs, 0, "seqs")
	}

	options := client.SubscribeOptions{
		Filters: filters, From: e.from.Start, Until: cmp.Or(e.until.Moment, client.AtTip()),
		Where: e.where.condition, WhereErrors: e.where.onError(),
		AllowStale: e.Stale, Compress: e.compress, Name: "export", OnReplaced: printExpired(errs),
		OnDeleted: printDeleted(errs), StopAtDeleted: e.stopAtDeleted,
		OnWarning: func(text string) { bar.Close(); warnIfMissed(cmd, text) },
		OnWait:    func(w client.Wait) { bar.Close(); cli.Waiting(errs)(w) },
	}
	if e.allowGaps {
		options.OnExpired = printExpired(errs)
	}

	sub, err := (&subscribeCmd{timeout: subscribeTimeout}).open(cmd.Context(), c, options)
	if err != nil {
		return err
	}
	defer sub.Close()

	var result exported
	var w batchWriter
	err = e.toOutput(cmd, func(out io.Writer) error {
		w = e.newWriter(out)
		if err := copyMessages(cmd.Context(), w, sub, bar, &result); err != nil {
			return err
		}
		return w.Close()
	})
	bar.Close()
	if err != nil && e.file == "" && e.format.Value != formatParquet { // a reader of a pipe doesn't see the exit code
		fmt.Fprintln(cmd.OutOrStdout(), `{"event":"error","message":"the export is incomplete"}`)
	}
	if err != nil {
		return adviseGaps(err)
	}

	printStale(errs, false, sub.Stale())
	if result.Messages == 0 {
		hintFilters(cmd.Context(), c, errs, filters)
	}
	if lines, ok := w.(*jsonWriter); ok && lines.typedAfter() > sampledLines {
		fmt.Fprintf(errs, lateFieldWarning, lines.typedAfter())
	}

	result.Until = sub.Position().Seq()
	result.Seconds = time.Since(begun).Seconds()
	if e.json {
		return cli.JSON(cmd.OutOrStdout(), result)
	}
	_, err = fmt.Fprintf(errs, "%s exported (%s) up to seq %d in %.1f s\n",
		cli.Plural(result.Messages, "message"), cli.Bytes(result.Bytes), result.Until, result.Seconds)
	return err
}

// toOutput calls write with stdout, or with a temporary file that gets the name of --file if write succeeds.
func (e *exportCmd) toOutput(cmd *cobra.Command, write func(io.Writer) error) error {
	if e.file == "" {
		return write(cmd.OutOrStdout())
	}

	target := e.file
	if info, err := os.Stat(target); err == nil && info.Mode().IsRegular() { // the kernel allows following its links
		if target, err = filepath.EvalSymlinks(target); err != nil {
			return err
		}
	}

	partial := fmt.Sprintf("%s.%d.partial", target, os.Getpid())
	_ = os.Remove(partial) // a leftover, or a link that must not be followed
	f, err := createLike(partial, target)
	if err != nil {
		return fmt.Errorf("--file %s: %w. Choose a directory that you can write to", e.file, errors.Unwrap(err))
	}
	defer os.Remove(partial)

	if err := cmp.Or(write(f), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(partial, target)
}

// createLike creates a file with the permissions of another one, or with the default ones if that doesn't exist.
// It also copies the owner and the group if it may. Otherwise the new file's group gets no more rights than others.
func createLike(name, other string) (*os.File, error) {
	const flags = os.O_WRONLY | os.O_CREATE | os.O_EXCL
	info, err := os.Stat(other)
	if err != nil {
		return os.OpenFile(name, flags, 0o666)
	}

	f, err := os.OpenFile(name, flags, 0o600)
	if err != nil {
		return nil, err
	}

	mode, owner := info.Mode().Perm(), info.Sys().(*syscall.Stat_t)
	if f.Chown(-1, int(owner.Gid)) != nil {
		others := mode & 0o007
		mode &= 0o707 | others<<3
	}
	_ = f.Chmod(mode)               // some file systems have no modes
	_ = f.Chown(int(owner.Uid), -1) // only root may do that
	return f, nil
}

// copyMessages writes a subscription to its end.
func copyMessages(
	ctx context.Context, w batchWriter, sub *client.Subscription, bar *cli.Progress, sum *exported,
) error {
	start := sub.Position().Seq()
	var messages []client.Delivery
	for {
		bar.SetOf(int64(sub.Distance(start, sub.Position().Seq())), max(int64(sub.Distance(start, sub.TipSeq())), 1))
		moment, cancel := context.WithTimeout(ctx, 200*time.Millisecond) // the bar moves while nothing matches, too
		batch, err := sub.NextBatch(moment)
		cancel()

		switch {
		case err == io.EOF:
			return nil
		case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
			continue
		case err != nil:
			return err
		}

		messages = slices.AppendSeq(messages[:0], batch.All())
		for _, d := range messages {
			sum.Messages++
			sum.Bytes += uint64(len(d.Payload))
		}
		err = w.writeBatch(messages)
		batch.Release()
		if err != nil {
			return err
		}
	}
}

func (e *exportCmd) newWriter(out io.Writer) batchWriter {
	var compressor io.WriteCloser
	switch {
	case e.format.Value == formatParquet:
		return newParquetWriter(out)
	case filepath.Ext(e.file) == ".gz":
		compressor = gzip.NewWriter(out)
	case filepath.Ext(e.file) == ".zst":
		compressor, _ = zstd.NewWriter(out) // only options can fail
	default:
		return &jsonWriter{lines: bufio.NewWriterSize(out, 256<<10)}
	}
	return &jsonWriter{lines: bufio.NewWriterSize(compressor, 256<<10), compressor: compressor}
}
