package main

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/node/choraletest"

	"github.com/parquet-go/parquet-go"
	"github.com/spf13/cobra"
)

// exportOf returns an export of one batch.
func exportOf(t *testing.T, format string, messages ...client.Delivery) *bytes.Reader {
	t.Helper()
	var file bytes.Buffer
	var e exportCmd
	e.format.Value = format
	w := e.newWriter(&file)
	must.OK(t, w.writeBatch(messages))
	must.OK(t, w.Close())
	return bytes.NewReader(file.Bytes())
}

func parquetExportOf(t *testing.T, messages ...client.Delivery) *parquet.File {
	t.Helper()
	r := exportOf(t, formatParquet, messages...)
	file, err := parquet.OpenFile(r, r.Size())
	must.OK(t, err)
	return file
}

var (
	exportedText = client.Delivery{
		Seq: 1, Time: time.Date(2026, 1, 5, 11, 0, 0, 123456789, time.UTC), Topic: "a", Payload: []byte("paid"),
	}
	exportedBinary = client.Delivery{
		Seq: 2, Prev: 1, Time: exportedText.Time, Topic: "a", Payload: []byte("\xff"),
		Headers: []client.Header{{Key: "\xfe", Value: []byte("\xfd")}, {Key: "chorale-publisher", Value: []byte("root")}},
	}
)

// TestExportHasNoFalsePageIndex has columns without bounds. With an index of those, engines skip rows that match.
func TestExportHasNoFalsePageIndex(t *testing.T) {
	for _, c := range parquetExportOf(t, exportedText, exportedBinary).Metadata().RowGroups[0].Columns {
		name := c.MetaData.PathInSchema[0]
		if indexed := c.ColumnIndexOffset != 0; indexed == strings.HasPrefix(name, "payload") {
			t.Errorf("%s: has a page index: %v", name, indexed)
		}
	}
}

// TestExportHasNulls has a value in the second row, after which the library has filled rows with empty values.
func TestExportHasNulls(t *testing.T) {
	messages := slices.Repeat([]client.Delivery{exportedText}, 64)
	messages[1] = exportedBinary
	rows := make([]exportRow, len(messages))
	if n, err := parquet.NewGenericReader[exportRow](parquetExportOf(t, messages...)).Read(rows); n != len(rows) {
		t.Fatalf("read %d rows: %v", n, err)
	}
	for i, row := range rows {
		binary := i == 1
		if (row.Payload == nil) != binary || (row.PayloadBinary != nil) != binary || (row.Publisher != nil) != binary {
			t.Errorf("row %d has the wrong nulls: %+v", i, row)
		}
	}
}

func TestExportHasMicroseconds(t *testing.T) {
	file := parquetExportOf(t, exportedText)
	column, _ := file.Schema().Lookup("time")
	if got := column.Node.Type().String(); got != "TIMESTAMP(isAdjustedToUTC=true,unit=MICROS)" {
		t.Errorf("the type is %s", got)
	}
	rows := make([]parquet.Row, 1)
	_, _ = file.RowGroups()[0].Rows().ReadRows(rows)
	if got := rows[0][column.ColumnIndex].Int64(); got != exportedText.Time.UnixMicro() {
		t.Errorf("the time is %d", got)
	}
}

func TestExportHasAllFieldsInEachLine(t *testing.T) {
	const want = `{"seq":1,"prev":0,"time":"2026-01-05T11:00:00.123456789Z","topic":"a","publisher":"",` +
		`"headers":[],"payload":"paid","payload_base64":""}` + "\n" +
		`{"seq":2,"prev":1,"time":"2026-01-05T11:00:00.123456789Z","topic":"a","publisher":"root","headers":[` +
		`{"key":null,"key_base64":"/g==","value":null,"value_base64":"/Q=="},` +
		`{"key":"chorale-publisher","key_base64":"","value":"root","value_base64":""}],` +
		`"payload":null,"payload_base64":"/w=="}` + "\n"
	if got, _ := io.ReadAll(exportOf(t, formatJSON, exportedText, exportedBinary)); string(got) != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestExportRepeatsLateText(t *testing.T) {
	for binaries, want := range map[int]string{sampledLines - 1: `""}`, sampledLines: `"cGFpZA=="}`} {
		messages := append(slices.Repeat([]client.Delivery{exportedBinary}, binaries), exportedText, exportedText)
		got, _ := io.ReadAll(exportOf(t, formatJSON, messages...))
		if n := strings.Count(string(got), `"payload":"paid","payload_base64":`+want); n != 2 {
			t.Errorf("after %d binary payloads, %d lines end with %s", binaries, n, want)
		}
	}
}

func TestExportWarnsOfLateFields(t *testing.T) {
	t.Parallel()
	cluster := choraletest.Start(t)
	lines := strings.Repeat(`{"topic":"a","payload":"x"}`+"\n", sampledLines) +
		`{"topic":"a","payload":"x","headers":[{"key":"k","value":"v"}]}`
	runAt(t, cluster, strings.NewReader(lines), "publish")

	for flag, want := range map[string]bool{"--from=first": true, "--from=2": false, "--format=parquet": false} {
		var errs strings.Builder
		code := run([]string{"export", "a", flag, "--addr", cluster.Addresses()[0]}, nil, io.Discard, &errs)
		if got := strings.Contains(errs.String(), "WARNING: a field has its first value"); got != want || code != exitOK {
			t.Errorf("%s: exit %d: %s", flag, code, &errs)
		}
	}
}

func TestExportKeepsPermissions(t *testing.T) {
	for _, mode := range []os.FileMode{0o600, 0o640, 0o666} {
		e := exportCmd{file: filepath.Join(t.TempDir(), "a.jsonl")}
		must.OK(t, os.WriteFile(e.file, nil, 0o600))
		must.OK(t, os.Chmod(e.file, mode))
		_ = os.Chown(e.file, 65532, 65533) // only root may do that
		old, err := os.Stat(e.file)
		must.OK(t, err)

		check := func(info os.FileInfo, err error) {
			must.OK(t, err)
			got, want := info.Sys().(*syscall.Stat_t), old.Sys().(*syscall.Stat_t)
			if info.Mode() != mode || got.Uid != want.Uid || got.Gid != want.Gid {
				t.Errorf("%s has %v %d:%d, want %v %d:%d", info.Name(), info.Mode(), got.Uid, got.Gid, mode, want.Uid, want.Gid)
			}
		}
		must.OK(t, e.toOutput(&cobra.Command{}, func(partial io.Writer) error {
			check(partial.(*os.File).Stat())
			return nil
		}))
		check(os.Stat(e.file))
	}
}

func TestExportKeepsLink(t *testing.T) {
	target, e := filepath.Join(t.TempDir(), "a.jsonl"), exportCmd{file: filepath.Join(t.TempDir(), "link.jsonl")}
	must.OK(t, os.WriteFile(target, []byte("old"), 0o600))
	must.OK(t, os.Symlink(target, e.file))
	must.OK(t, e.toOutput(&cobra.Command{}, func(io.Writer) error { return nil }))
	must.Equal(t, string(must.Get(os.ReadFile(target))), "")
}
