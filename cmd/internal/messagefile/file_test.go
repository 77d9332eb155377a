package messagefile

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/tsv"

	"golang.org/x/text/encoding/unicode"
)

// read describes the entries of a file, and its errors. With the template "", the file has messages.
func read(t *testing.T, file io.ReaderAt, size int, template string, separator rune) string {
	return readWith(t, file, size, template, Options{Separator: separator})
}

func readWith(t *testing.T, file io.ReaderAt, size int, template string, o Options) string {
	if template != "" {
		var err error
		o.Topic, err = ParseTemplate(template)
		must.OK(t, err)
	}
	f, err := Open(io.NewSectionReader(file, 0, int64(size)), o)
	if err != nil {
		return "refused: " + err.Error()
	}

	var all []string
	for e, err := range f.Entries {
		switch {
		case errors.As(err, new(*tsv.LineError)):
			all = append(all, "malformed "+err.Error())
		case err != nil:
			all = append(all, "refused: "+err.Error())
		case len(e.Headers) > 0 || e.Time != "":
			all = append(all, fmt.Sprintf("%s=%s %s %s", e.Topic, e.Payload, e.Headers, e.Time))
		default:
			all = append(all, fmt.Sprintf("%s=%s", e.Topic, e.Payload))
		}
	}
	return strings.Join(all, "|")
}

func readText(t *testing.T, text, template string) string {
	return read(t, strings.NewReader(text), len(text), template, 0)
}

// saved returns a text in the ways in which programs save it.
func saved(text string) []string {
	wide, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
	return []string{
		text, wide, "\ufeff" + text, "\n\n" + text + "\n\n", strings.TrimSuffix(text, "\n"),
		strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(text, "\n", "\r"),
		strings.ReplaceAll(text, "\n", "\r\r\n"),
	}
}

func TestMessagesInEachFormat(t *testing.T) {
	const want = `a/Zoë={"n": 1}|b=|c=007`
	const objects = `{"topic":"a/Zoë","payload":"{\"n\": 1}"}` + "\n" +
		`{"Topic":"b","payload":"","headers":null}` + "\n" +
		`{"topic":"c","payload":"007","payload_base64":"MDA3"}` + "\n"
	for _, clean := range []string{
		objects,
		strings.ReplaceAll(objects, `{"t`, "{\n  \"t"),
		"[\n" + strings.Replace(objects, "}\n", "},\n", 2) + "]\n",
		"topic,payload\na/Zoë,\"{\"\"n\"\": 1}\"\nb,\nc,007\n",
		"topic\tpayload\na/Zoë\t\"{\"\"n\"\": 1}\"\nb\t\nc\t007\n",
		"topic, payload\na/Zoë, \"{\"\"n\"\": 1}\"\nb, \nc, 007\n",
		";;\n\"PAYLOAD\";\"Topic \";\n\"{\"\"n\"\": 1}\";\"a/Zoë\";\n;;\n\"\";b;\n007;c;\n",
		"topic|payload|payload_base64\na/Zoë|\"{\"\"n\"\": 1}\"|\nb||\nc||MDA3\n",
	} {
		for _, text := range saved(clean) {
			if got := readText(t, text, ""); got != want {
				t.Errorf("%q: got %s", text, got)
			}
		}
	}
}

func TestRecords(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"sep=;\nID;Sum, EUR\n007;1,50\n", `a/007={"ID":"007","Sum, EUR":"1,50"}`},
		{"id,note\n1/2,\"two\n\nlines\"\n*,\"5\"\"\"\n",
			`a/1%2F2={"id":"1/2","note":"two\n\nlines"}|a/%2A={"id":"*","note":"5\""}`},
		{"id,note\r\n1,\"a\r\n\r\nb\nc\"\r\n2,5\r\n", `a/1={"id":"1","note":"a\r\n\r\nb\nc"}|a/2={"id":"2","note":"5"}`},
		{"id,note\r\r\n1,\"a\r\nb\"\r\r\n\r\r\n2,5\r\r\n", `a/1={"id":"1","note":"a\r\nb"}|a/2={"id":"2","note":"5"}`},
		{"note, id\n5, 1\n", `a/1={"note":"5","id":"1"}`},
		{",id\n0,7\nx,8\n", `a/7={"":"0","id":"7"}|a/8={"":"x","id":"8"}`},
		{",id,\n,7,\n", `a/7={"id":"7"}`},
		{"\"id\"\t\"v\"\n\"1\"\t\"x\"\n", `a/1={"id":"1","v":"x"}`},
		{"id,Time\n1,2020-01-02T03:04:05Z\n", `a/1={"id":"1","Time":"2020-01-02T03:04:05Z"} [] 2020-01-02T03:04:05Z`},
		{`{"id": 1, "time": 12}`, `a/1={"id":1,"time":12}`},
		{"id\n1\n", `a/1={"id":"1"}`},
		{"id\nZoe\u0308\n", "a/Zo\u00eb={\"id\":\"Zoe\u0308\"}"},
		{`[{"id": "\u1112\u1161/\u212a"}]`, "a/\ud558%2FK=" + `{"id":"\u1112\u1161/\u212a"}`},
		{"sep=:\r\nid:a,b\r\n1:2,3\r\n", `a/1={"id":"1","a,b":"2,3"}`},
		{"sep=;\nid\n1,2\n", `a/1,2={"id":"1,2"}`},
		{"id,\"v\rw\"\r\n1,\"a\r\nb\"\r\n", `a/1={"id":"1","v\rw":"a\r\nb"}`},
		{"id,\"v\nw\"\r1,\"a\r\nb\"\r", `a/1={"id":"1","v\nw":"a\r\nb"}`},
		{`[{"id": 10.0}, {"id": 10}, {"id": 1.05}, {"id": "1.0"}]`,
			`a/10={"id":10.0}|a/10={"id":10}|a/1.05={"id":1.05}|a/1.0={"id":"1.0"}`},
		{`{"id": 12345678901234567890, "x": [1.50, "\u00e9"]}`,
			`a/12345678901234567890={"id":12345678901234567890,"x":[1.50,"\u00e9"]}`},
		{`[{"id": "\u00e9", "ID": 2, "event": "end"}]`, `a/é={"id":"\u00e9","ID":2,"event":"end"}`},
		{"[]", ""},
		{"", ""},
	} {
		if got := readText(t, c.text, "a/{id}"); got != c.want {
			t.Errorf("%q: got %s", c.text, got)
		}
	}
}

// TestRefusals checks that the error names the cause, and says whether the following entries can be read.
func TestRefusals(t *testing.T) {
	for _, c := range []struct{ text, template, want string }{
		{"Report\ntopic,payload\na,1\n", "", "is a title"},
		{"Report\nid;n\n1;2\n", "a/{id}", "is a title"},
		{"Report\nid;n\n1;2\n", "a", "is a title"},
		{"Report,\nid,n\n1,2\n", "a", "is a title"},
		{"id;a,b\n1;2,3\n", "a", "refused: line 1: the separator could be"},
		{"Owner's name,n\n1,2\n", "", `only "Owner's name" "n". To store each row`},
		{"Owner's name,n\n1,2\n", "", "--topic 'data/{account}'"},
		{"id;n\n1;2\n", "a/{name}", `there is only "id" "n"`},
		{"ID,May\nid,n\n1,2\n", "a/{id}", "refused: line 2 could be the header"},
		{"ID\nMay\n\nn; id\n1;2\n", "a/{id}", "refused: line 4 could be the header"},
		{"Topic,Payload,May\ntopic,time,payload\na,,1\n", "", "refused: line 2 could be the header"},
		{"id,,n\n1,2,3\n", "a", "malformed line 2: column 2 has the value"},
		{"id,n,n\n1,2,3\n", "a", "two columns"},
		{"id,n\n\n1,2,3\n", "a", "malformed line 3: the row has 3 cells, but the header in line 1 has 2"},
		{"id,sum,note\n1,2,50,\n", "a", "malformed line 2: the row has 4 cells"},
		{"id,sum,note,\n1,2,50,,\n", "a", "malformed line 2: the row has 5 cells"},
		{"id,n\n1\n", "a", "malformed line 2: the row has 1 cell,"},
		{"id,n\n1,2\nid,n\n", "a", "malformed line 3: this row repeats"},
		{"id,n\n1,\"2\n3,4\n", "a", "refused: line 2: a quote isn't closed"},
		{"id,n\n\"1,2\",3\"\n", "a", "refused: line 2: a quote"},
		{"id,n\n1 ,2\n", "a/{id}", "remove the blanks"},
		{"id,n\n,2\n", "a/{id}", "is empty"},
		{"i\x00d\x00", "a", "UTF-16 without"},
		{"[1,2]\n[3,4]\n", "a", "no JSON object"},
		{"[[1,2],\n[3,4]]\n", "a", "no JSON object"},
		{"BZh91AY&SY\xff", "a", "bzip2"},
		{"\xfd7zXZ\x00", "a", "xz"},
		{"PK\x03\x04", "a", "save the sheet as CSV"},
		{`{"id": 1} {"id": 2}`, "a", "more text after"},
		{`{"id": 1}}`, "a", "more text after"},
		{`{"id": [1,`, "a", "malformed line 1: invalid JSON"},
		{`{"id": 1`, "a", "malformed line 1: invalid JSON"},
		{`{"id": {"n": 1, "n": 2}}`, "a", "twice"},
		{`{"id": null}`, "a/{id}", `"id" is null`},
		{`{"Id": 1, "ID": 2}`, "a/{id}", `needs the field "id"`},
		{`{"id": 1, "id": 2}`, "a", "twice"},
		{`{"id": "\udce9"}`, "a", "half of a character"},
		{"[{\"id\": 1, \"id\": 2}, 7, {}]", "a", "malformed line 2: this is no JSON object"},
		{`[{"id": 1}, {"id": 2}`, "a", "refused: record 3: invalid JSON"},
		{`{"topic": "a", "payload": "1", "payload": "2"}`, "", "twice"},
		{`{"topic": "a", "payload": "1", "payload_base64": "Mg=="}`, "", "they differ"},
		{`{"event": "deleted", "topic": "a", "payload": "1"}`, "", "unknown event"},
		{`{"event": "deleted", "topic": "a", "payload_base64": "/w=="}`, "", "unknown event"},
		{`{"event": "end", "user": 7, "payload": {}}`, "", "unknown event"},
		{"topic,payload,payload_binary\na,,\\xFF\n", "", "malformed line 2: text can't hold"},
		{`{"account": "a"}`, "", "--topic"},
		{"Report\n" + `{"topic": "a", "payload": "1"}`, "", "malformed line 1: invalid JSON"},
	} {
		if got := readText(t, c.text, c.template); !strings.Contains(got, c.want) {
			t.Errorf("%q: got %s\nwant %s", c.text, got, c.want)
		}
	}

	const ambiguous = "id;a,b\n1;2,3\n"
	if got := read(t, strings.NewReader(ambiguous), len(ambiguous), "a", ';'); got != `a={"id":"1","a,b":"2,3"}` {
		t.Errorf("with a separator: got %s", got)
	}
}

// TestTruncatedFiles cuts compressed files after the part that tells their format.
func TestTruncatedFiles(t *testing.T) {
	row := strings.Repeat("x", headBytes/4)
	for start, next := range map[string]string{
		"": `{"n":"` + row + "\"}\n", "[": `{"n":"` + row + `"},`, "n,m\n": row + ",\n",
	} {
		var file bytes.Buffer
		w := gzip.NewWriter(&file)
		fmt.Fprint(w, start, strings.Repeat(next, 6))
		must.OK(t, w.Flush()) // without Close, the end is missing

		got := readText(t, file.String(), "a")
		last := got[strings.LastIndex(got, "|")+1:]
		if !strings.HasPrefix(last, "refused: ") || !strings.HasSuffix(last, "unexpected EOF") {
			t.Errorf("%q: the last entry is %.80s", start, last)
		}
	}
}

func TestBadTemplates(t *testing.T) {
	for _, text := range []string{"", "a/{x}{y}", "a/{x}-{y}", "a/{x", "a/{}", "a//{x}", "a/*"} {
		if _, err := ParseTemplate(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}

// endless is a file that has its text, and then only the letter x.
type endless string

func (e endless) ReadAt(p []byte, offset int64) (int, error) {
	n := copy(p, e[min(offset, int64(len(e))):])
	copy(p[n:], bytes.Repeat([]byte("x"), len(p)-n))
	return len(p), nil
}

func TestLongLines(t *testing.T) {
	for start, want := range map[endless]string{
		"{}\n{\"payload\": \"": "refused: line 2: at most",
		"topic,payload\na,1\n": "refused: line 3: at most",
		`[{}, {"payload": "`:   "refused: record 2: at most",
	} {
		if got := read(t, start, 1<<40, "", 0); !strings.Contains(got, want) {
			t.Errorf("%q: got %s", start, got)
		}
	}
}

func TestManyPartsTakeLittleMemory(t *testing.T) {
	for text, want := range map[string]string{
		`{"topic":"a","payload":"","headers":[` + strings.Repeat("{},", 1e6) + "{}]}":                     "key is missing",
		`{"topic":"a","payload":"","headers":[` + strings.Repeat(`{"key":"k","value":""},`, 2e5) + "{}]}": "too many",
		"topic,payload\n" + strings.Repeat(",", 3e6):                                                      "separators",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		got := readText(t, text, "")
		runtime.ReadMemStats(&after)

		if used := after.TotalAlloc - before.TotalAlloc; used > 10*uint64(len(text)) || !strings.Contains(got, want) {
			t.Errorf("%.60q: got %.200s, with %d bytes", text, got, used)
		}
	}
}

func TestParseLine(t *testing.T) {
	for line, want := range map[string]string{
		"a\t\"text\"":                         `a="text" <nil>`,
		"a\t\"say \\\"\"":                     `a="say \"" <nil>`,
		"a\tb\tc\rd":                          "a=b\tc\rd <nil>",
		"{a}\tb":                              "{a}=b <nil>",
		"\t":                                  ErrNoMessage.Error(),
		"a\t1\rb\t2":                          "CR alone",
		"{\"topic\":\"a\"}\r{}":               "CR alone",
		"\"a\"\t\"1\"":                        "spreadsheet",
		"a\t\"{\"\"n\"\": 1}\"":               "spreadsheet",
		"Topic\tPayload":                      "header of a table",
		"1\t2026-01-31T09:00:00.000000Z\ta\t": "add --json",
	} {
		m, err := ParseLine([]byte(line))
		if got := fmt.Sprintf("%s=%s %v", m.Topic, m.Payload, err); !strings.Contains(got, want) {
			t.Errorf("%q: got %s", line, got)
		}
	}
}
