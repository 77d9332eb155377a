package messagefile

import (
	"bytes"
	"encoding/csv"
	"encoding/json/v2"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"

	"chorale/internal/must"

	"golang.org/x/text/encoding/htmlindex"
)

func readTextWith(t *testing.T, text string, o Options) string {
	return readWith(t, strings.NewReader(text), len(text), "a", o)
}

// payloads returns what readTextWith gives for a table with a header.
func payloads(table [][]string) string {
	var all []string
	for _, row := range table[1:] {
		var fields []string
		for i, cell := range row {
			fields = append(fields, fmt.Sprintf("%q:%s", table[0][i], must.Get(json.Marshal(cell))))
		}
		all = append(all, "a={"+strings.Join(fields, ",")+"}")
	}
	return strings.Join(all, "|")
}

func unquoted(table [][]string, separator string) (text string) {
	for _, row := range table {
		text += strings.Join(row, separator) + "\n"
	}
	return text
}

func TestTablesWithoutQuoting(t *testing.T) {
	for _, c := range []struct {
		separators string
		cells      []string
	}{
		{separators, []string{`"Open`, "middle", `Pipe 2"`}},
		{separators, []string{`"`, `"`}},
		{separators, []string{`Pipe 2"`}},
		{separators, []string{`"Low" (live)`}},
		{separators, []string{`{"n": 1}`}},
		{"\t", []string{`"Low"`}},
		{"\t", []string{`"Low, high"`}},
	} {
		for column := range 3 {
			table := [][]string{{"x", "y", "z"}}
			for _, cell := range c.cells {
				row := []string{"1", "2", "3"}
				row[column] = cell
				table = append(table, row)
			}

			for _, separator := range c.separators {
				for _, text := range saved(unquoted(table, string(separator))) {
					got := readTextWith(t, text, Options{Separator: separator})
					if !strings.HasPrefix(got, "refused: line") || !strings.Contains(got, "--quoting none") {
						t.Errorf("%q: got %s", text, got)
					}
					if got := readTextWith(t, text, Options{Quoting: QuotingNone}); got != payloads(table) {
						t.Errorf("%q without quoting: got %s", text, got)
					}
				}
			}
		}
	}
}

func TestStrayQuotesJoinNoRows(t *testing.T) {
	for _, text := range []string{
		"\"x\",\"y\",\"z\"\n1,\"Open,3\n1,Pipe 2\",3\n", // the header has quotes
		"x,y,z\n1,\"Open,3\nshort\n1,Pipe 2\",3\n",
		"x\ty\tz\n1\t\"Open\n1\tPipe 2\"\t3\n",
	} {
		if got := readTextWith(t, text, Options{}); !strings.HasPrefix(got, "refused: line 2: the quotes could") {
			t.Errorf("%q: got %s", text, got)
		}
	}
}

// TestDialect pins what imports have stored. Only cells that begin with a quote depend on the quoting.
func TestDialect(t *testing.T) {
	for _, c := range []struct{ text, quoting, want string }{
		{"{}", QuotingNone, ""},
		{"x;y\n1;\"2\"\n", QuotingCSV, "separator ';'"},
		{"x;y\n1;2\"\n", QuotingNone, "separator ';'"},
		{"x;y\n1;\"2\"\n3;4\n", QuotingNone, "separator ';', no quoting"},
	} {
		text := io.NewSectionReader(strings.NewReader(c.text), 0, int64(len(c.text)))
		file := must.Get(Open(text, Options{Topic: must.Get(ParseTemplate("a")), Quoting: c.quoting}))
		for _, err := range file.Entries {
			must.OK(t, err)
		}
		must.Equal(t, file.Dialect(), c.want)
	}
}

func TestTitleIsNeverSilent(t *testing.T) {
	const text = "Account,4711\nDate,Amount\n2026-01-01,2\n"
	o := Options{Topic: must.Get(ParseTemplate("{account}"))}
	file := must.Get(Open(io.NewSectionReader(strings.NewReader(text), 0, int64(len(text))), o))
	must.Equal(t, file.Note, `Line 1 is taken as the header, so each payload has the fields "Account" "4711".`)
}

func TestEncodings(t *testing.T) {
	const refused = "refused: line 3: the text isn't valid in its encoding"
	for _, c := range []struct{ text, encoding, want string }{
		{"x,y\n1,2\n3,\x80\n5,6\n", "", refused},
		{"x,y\r1,2\r3,\x80\r5,6\r", "", refused},
		{"{}\n{}\n{\"y\": \"\x80\"}\n{}", "", refused},
		{"[{}, {\"y\": \"\x80\"}, {}]", "", "refused: record 2: the text isn't valid"},
		{"x,y\n1,2\n3,\x80\n", "utf-8", refused},
		{"x,y\n1,2\n3,\x81\n", "shift_jis", refused},
		{"x,y\n1,\x80\n", "windows-1252", `a={"x":"1","y":"€"}`},
		{"{\"y\": \"\x80\"}", "cp1252", `a={"y":"€"}`},
		{"\ufeffx,y\n1,€\n", "windows-1252", `a={"x":"1","y":"€"}`},
		{"x|y\n1|\x83\x7c\n", "shift_jis", `a={"x":"1","y":"ポ"}`}, // its second byte is the separator's
		{"{\x00}\x00", "utf-16le", `a={}`},
	} {
		var o Options
		if c.encoding != "" {
			o.Encoding = must.Get(htmlindex.Get(c.encoding))
		}
		got := readTextWith(t, c.text, o)
		if last := got[strings.LastIndex(got, "|")+1:]; !strings.HasPrefix(last, c.want) {
			t.Errorf("%q in %q: got %s", c.text, c.encoding, got)
		}
	}
}

// randomTable returns a header, and rows of which none is empty.
func randomTable(rng *rand.Rand) [][]string {
	parts := []string{"a", "007", "é", "😀", " ", ",", ";", "|", "\t", `"`, `"`, `\`, "\n", "\n", "\r\n", "\r"}
	table := [][]string{[]string{"v", "w", "x", "y"}[:2+rng.IntN(3)]}
	for rows := 2 + rng.IntN(5); len(table) < rows; {
		row := make([]string, len(table[0]))
		for i := range row {
			for range rng.IntN(5) {
				row[i] += parts[rng.IntN(len(parts))]
			}
		}
		if strings.TrimSpace(strings.Join(row, "")) != "" {
			table = append(table, row)
		}
	}
	return table
}

// TestRandomTables wants exactly the table, or a refusal whose advice gives exactly the table. An import stores nothing
// of a file with a refusal.
func TestRandomTables(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	tables := make([][][]string, 150)
	for i := range tables {
		tables[i] = randomTable(rng)
	}

	files, refusals := 0, 0
	check := func(text, want string) {
		files++
		got := readTextWith(t, text, Options{})
		if strings.Contains(got, "refused: ") && strings.Contains(got, "--quoting csv") {
			refusals++
			got = readTextWith(t, text, Options{Quoting: QuotingCSV})
		}
		if got != want {
			t.Fatalf("%q:\ngot  %s\nwant %s", text, got, want)
		}
	}

	for i, table := range tables {
		var file strings.Builder
		w := csv.NewWriter(&file)
		w.Comma, w.UseCRLF = rune(separators[i%len(separators)]), rng.IntN(2) == 0
		must.OK(t, w.WriteAll(table))

		want := payloads(table)
		if w.UseCRLF { // the writer then changes the line breaks within cells
			want = strings.NewReplacer(`\\`, `\\`, `\r`, "", `\n`, `\r\n`).Replace(want)
		}
		check(file.String(), want)
	}

	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("Python's writer needs python3")
	}
	writer := string(must.Get(os.ReadFile("testdata/write_csv.py"))) // so Go's cache sees a change
	python := exec.CommandContext(t.Context(), "python3", "-c", writer)
	python.Stdin = bytes.NewReader(must.Get(json.Marshal(tables)))
	var written [][]string
	must.OK(t, json.Unmarshal(must.Get(python.Output()), &written))
	for i, table := range tables {
		for _, text := range written[i] {
			check(text, payloads(table))
		}
	}

	if refusals > files/7 { // most are TSV, with a tab and a line break in one cell
		t.Errorf("%d of %d files are refused", refusals, files)
	}
}
