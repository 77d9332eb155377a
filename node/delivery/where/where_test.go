package where

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"

	"cel.dev/cel-go/common/types"
	"pgregory.net/rapid"
)

func record(payload string, headers ...message.Header) message.Record {
	at := time.Date(2026, 1, 31, 9, 0, 0, 0, time.UTC).UnixNano()
	return message.NewRecord(message.Draft{Headers: headers, Payload: []byte(payload)}, 1, 7, 0, at)
}

func compile(t testing.TB, text string) *Predicate {
	t.Helper()
	c, err := Compile(text)
	if err != nil {
		t.Fatalf("%.80s: %v", text, err)
	}
	return c
}

func TestMatch(t *testing.T) {
	order := record(` {"total": 120, "price": 1.5, "id": 9007199254740993, "note": "a \"}\u00e9", "x": 1, "x": 2,
		"items": [{"sku": "A", "n": 2}, {"sku": "B"}], "tags": ["red"], "paid": true, "gift": null, "a-b": {}} `,
		message.Header{Key: "type", Value: []byte("new")}, message.Header{Key: "type", Value: []byte("paid")},
		message.Header{Key: "try-count", Value: []byte("3")})
	binary := record("\xff\x00 Timeout")
	for _, test := range []struct {
		text          string
		order, binary bool
	}{
		{`topic == "orders/42/paid" && levels[1] == "42" && size(levels) == 3`, true, true},
		{`seq == 7 && time > timestamp("2026-01-31T08:59:59Z") && time.getHours() == 9`, true, true},
		{`headers.type == "paid" && int(headers["try-count"]) > 2`, true, false},
		{`headers.type != "new"`, true, false},
		{`!has(headers.type) && !("type" in headers)`, false, true},
		{`headers.exists(k, headers[k] == "3")`, true, false},
		{`payload.matches("(?i)timeout") && matches(payload, "out$")`, false, true},
		{`bytes(payload) == b"\xff\x00 Timeout"`, false, true},
		{`json.total > 100 && json.total == 120 && json.total in [1, 120] && json.price * 2.0 == 3.0`, true, false},
		{`int(json.total) % 7 == 1`, true, false},
		{`json.id == 9007199254740993 && json.id != 9007199254740992`, true, false},
		{`json.note == 'a "}é' && json.x == 2 && json["a-b"].size() == 0`, true, false},
		{`json.items.exists(i, i.n == 2) && json.items[1].sku == "B" && "red" in json.tags`, true, false},
		{`json.items.all(i, i.n == 2)`, false, false},
		{`time.getHours("Asia/Tokyo") == 18 && time.getHours("-02:00") == 7`, true, true},
		{`json.items.exists(i, json.note.contains(i.sku) || "AB".contains(i.sku)) && !topic.contains(payload)`, true, false},
		{`json.total.contains("1") || payload.contains(json.total)`, false, false},
		{`json.paid`, true, false},
		{`json.total in ["120", 120] && json.total != null && json.gift != 1 && json.gift in [1, null]`, true, false},
		{`json.total`, false, false},
		{`json.gift == null && has(json.gift) && !has(json.other) && type(json.tags) == list`, true, false},
		{`json.other == 1`, false, false},
		{`!(json.other == 1)`, false, false},
		{`json.other == 1 || payload.contains("Time")`, false, true},
		{`json.items[2].sku == "C" || json.total.matches("1")`, false, false},
	} {
		c := compile(t, test.text)
		for r, want := range map[*message.Record]bool{&order: test.order, &binary: test.binary} {
			if got, cost, err := c.Match("orders/42/paid", *r); got != want || cost <= 0 || isFatal(err) {
				t.Errorf("%s for %.20q: got %t, cost %d, %v", test.text, r.Payload(), got, cost, err)
			}
		}
	}
}

func isFatal(err error) bool { return err != nil && !errors.Is(err, ErrUndecided) }

// TestUndecided checks that a missing value is no match, and that no other failure passes for one.
func TestUndecided(t *testing.T) {
	const wrongType, notJSON, noBool = "wrong type or form", "isn't JSON", "neither true nor false"
	for text, payloads := range map[string]map[string]string{
		`json.total > 100`: {
			`{}`: "", `{"total":null}`: "", ``: "", `null`: "", `[]`: wrongType, `{"total":80}`: "",
			`42`: wrongType, `true`: wrongType, `"{\"total\":300}"`: wrongType,
			`{"total":"300"}`: wrongType, `{"total":[300]}`: wrongType, `{"total":true}`: wrongType,
			"\ufeff{}": notJSON, `{"total":500,"rate":NaN}`: notJSON, `{"total":500`: notJSON, `text`: notJSON,
		},
		`json.a > 1 || json.b > 1`:             {`{}`: "", `{"b":"2"}`: wrongType, `{"a":null,"b":"2"}`: wrongType},
		`json.a > 1 && json.b > 1`:             {`{"a":0,"b":"2"}`: "", `{"a":2,"b":"2"}`: wrongType},
		`json.exists(i, i.n > 1)`:              {`[{},{"n":null}]`: "", `[{},{"n":"2"}]`: wrongType},
		`json.a[1].b > 1`:                      {`{"a":[]}`: "", `{"a":null}`: ""},
		`json.c.age > 18`:                      {`{"c":{}}`: "", `{"c":null}`: "", `{"c":"text"}`: wrongType},
		`json["c"][0] == 1`:                    {`{"c":[]}`: "", `{"c":"text"}`: wrongType, `1`: wrongType},
		`json.a.n > 1 || json.b.n > 1`:         {`{"a":{},"b":null}`: "", `{"a":{},"b":2}`: wrongType},
		`json.exists(i, i.paid)`:               {`[{},null]`: "", `[{},"paid"]`: wrongType},
		`has(json.a) && json.a > 1`:            {`42`: ""},
		`json.a == 1`:                          {`{"a":"1"}`: wrongType, `{"a":[1]}`: wrongType, `{"a":null}`: ""},
		`json.a != "1"`:                        {`{"a":1}`: wrongType, `{"a":true}`: wrongType, `{}`: ""},
		`json.a == null`:                       {`{"a":1}`: "", `{"a":{}}`: ""},
		`json.a == true || json.b == 1`:        {`{"a":"true"}`: wrongType, `{"b":"1"}`: wrongType, `{"b":1.5}`: ""},
		`json.a == levels[0]`:                  {`{"a":1}`: wrongType, `{"a":"b"}`: ""},
		`json.a == [1, 2]`:                     {`{"a":[1,"2"]}`: wrongType, `{"a":[1]}`: "", `{"a":1}`: wrongType},
		`json.a == json.b`:                     {`{"a":{"n":1},"b":{"n":"1"}}`: wrongType, `{"a":{"n":1},"b":{}}`: ""},
		`json.a in [1, 2, null]`:               {`{"a":"1"}`: wrongType, `{"a":3}`: ""},
		`!(json.a in ["1"])`:                   {`{"a":1}`: wrongType},
		`json.a in [1, "1"]`:                   {`{"a":2}`: "", `{"a":"2"}`: "", `{"a":null}`: "", `{"a":true}`: wrongType},
		`1 in json`:                            {`["1"]`: wrongType, `[2,"1"]`: wrongType, `[2,null]`: "", `[]`: ""},
		`1 in json.a`:                          {`{"a":{"1":0}}`: wrongType, `{"a":"1"}`: wrongType, `{"a":null}`: ""},
		`json.a in headers`:                    {`{"a":1}`: wrongType, `{"a":"1"}`: "", `{"a":null}`: ""},
		`json.s.contains("x")`:                 {`{"s":null}`: "", `{"s":1}`: wrongType},
		`json.s.matches("x")`:                  {`{"s":null}`: "", `{"s":1}`: wrongType},
		`json.s.startsWith("x")`:               {`{"s":null}`: "", `{"s":1}`: wrongType},
		`timestamp(json.t) < time`:             {`{}`: "", `{"t":"noon"}`: wrongType},
		`json.paid`:                            {`{"paid":null}`: "", `{"paid":"yes"}`: noBool},
		`json.paid && seq > 0`:                 {`{}`: "", `{"paid":"yes"}`: wrongType},
		`has(json.a)`:                          {`{}`: "", `{`: notJSON},
		`headers.h == "" || json.a == 1`:       {`{}`: "", `{`: notJSON},
		`topic == "b" && json.a == 1`:          {`{`: ""},
		`levels[3] == "" || int(payload) == 1`: {`2`: "", `two`: wrongType},
	} {
		c := compile(t, text) // nothing may remain of one message's failure
		for payload, want := range payloads {
			matches, _, err := c.Match("a", record(payload))
			if matches || errors.Is(err, ErrUndecided) != (want != "") || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s for %q: got %t and %v, want %q", text, payload, matches, err, want)
			}
		}
	}
}

// TestSpellingsOfNames tries each spelling of a name in the predicate with each in the topic.
func TestSpellingsOfNames(t *testing.T) {
	spellings := []string{"Zo\u00eb-L\u00e9a", "Zoe\u0308-Le\u0301a", "Zo\u00eb-Le\u0301a"}
	for _, format := range []string{
		`levels[1] == "%s"`, `!("%s" != levels[1])`, `topic == "a/%s"`, `"%s" in levels`, `levels[1] in ["x", "%s"]`,
		`levels == ["a", "%s"]`, `levels.exists(l, l == "%s")`, `levels.exists(l, l.startsWith("%s"))`,
		`topic.endsWith("%s")`, `topic.contains("%s")`, `topic.matches("/%s$")`, `topic + "/" == "a/" + "%s/"`,
		`"<%s>".contains(levels[1])`, `json == levels[1] && json == "%s"`,
	} {
		for _, typed := range spellings {
			c, r := compile(t, fmt.Sprintf(format, typed)), record(`"`+typed+`"`)
			for _, level := range append(spellings, "Zoe-Lea") {
				if got, _, err := c.Match("a/"+level, r); got != (level != "Zoe-Lea") || err != nil {
					t.Errorf("%s with %+q for %+q: got %t and %v", format, typed, level, got, err)
				}
			}
		}
	}
}

func TestCompileErrors(t *testing.T) {
	for text, want := range map[string]string{
		`total > 100`:            "column 1 of the condition: undeclared reference to 'total'",
		"true &&\n json.a = 1":   "line 2, column 9 of the condition: Syntax error",
		`json.a = 1`:             "compare with ==",
		`"timeout"`:              "payload.contains",
		`headers.n > 3`:          "no matching overload",
		`json.n * 2 > 3`:         "write 2.0",
		`json.a.map(x, x) == []`: "the macros are",
		`json.a in [json.b]`:     "only contain constants",
		`json == {"a": 1}`:       "can't build a map",
		`"a" in levels + levels`: "can't join lists",
		`payload.matches(topic)`: "constant string",
		`payload.matches("(")`:   "missing closing )",
		`topic.matches(r"(?si:[B-\x{1e942}B-\x{1e942}])")`: "classes are too large",
		`topic.matches("(?i)[B-\U0001e942B-\U0001e942]")`:  "classes are too large",
		`payload.matches("(abc){1000}")`:                   "too large",
		`payload.matches("\\pL{100}")`:                     "too large",
		`json.sent < time`:                                 "timestamp(json.t)",
		`json.sent.getHours() == 9`:                        "timestamp(json.t)",
		`duration("1s") != json.took`:                      "duration(json.d)",
		`time.getHours("Europe/Berlim") == 9`:              "time zone",
		`time > timestamp("noon")`:                         "timestamp",
		strings.Repeat(" ", MaxBytes) + "1":                "at most 4096",
		strings.Repeat("(", 100) + "true":                  "recursion",
		"1 in [" + strings.Repeat("1,", 1000) + "]":        "more than 1000",
	} {
		_, err := Compile(text)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%.40s: got %v, want one line with %q", text, err, want)
		}
	}
}

// attacks are predicates and payloads whose work would be far beyond the limit.
var attacks = func() map[string][2]string {
	zeros := "[" + strings.Repeat("0,", 20_000) + "0]"
	text := `"` + strings.Repeat("a", 500_000) + `"`
	both := `{"s":` + text + `,"l":` + zeros + `}`
	loops := func(body string) string { return "json.all(a, json.all(b, " + body + "))" }
	return map[string][2]string{
		"loops":      {loops("true"), zeros},
		"errors":     {loops(strings.Repeat("a.x || ", 20) + "true"), zeros},
		"conversion": {loops(`timestamp(topic) == time || true`), zeros},
		"zones":      {loops(`time.getHours("Europe/Berlin") > 0 || true`), zeros},
		"constants":  {loops("!(a in [" + strings.Repeat("1,", 900) + "])"), zeros},
		"numbers":    {`1 in json`, "[" + strings.Repeat("4e-324,", 20_000) + "0]"},
		"digits":     {`json.all(a, !(1 in json))`, "[" + strings.Repeat("0."+strings.Repeat("0", 323)+"4,", 200) + "0]"},
		"contains":   {`json.all(a, !(1 in json))`, zeros},
		"equal":      {`json.all(a, json == json)`, zeros},
		"nested":     {`json == json`, strings.Repeat("[", 9999) + strings.Repeat("]", 9999)},
		"join":       {`size(` + strings.Repeat("json + ", 20) + `json) > 0`, text},
		"lists":      {`size(dyn(levels) + dyn(levels)) > 0`, "1"},
		"pattern":    {`payload.matches("(a|aa){100}b")`, text},
		"patterns":   {`json.l.all(a, !payload.matches("(a|aa){10}b"))`, both},
		"key":        {`json.l.all(a, headers[payload] == "" || true)`, both},
		"quoting":    {`json.l.all(a, double(payload) == 0.0 || true)`, both},
		"mentions":   {`json.l.all(a, !payload.mentions("b"))`, both},
		"substring":  {`payload.contains(json)`, text + strings.Repeat(" ", 500_000)},
		"escapes":    {`json.l.all(a, json.s != "")`, strings.Replace(both, "aa", `\n`, 1)},
	}
}()

// TestCostIsBounded would run for minutes, or allocate gigabytes, if the tally missed one kind of work.
func TestCostIsBounded(t *testing.T) {
	for name, attack := range attacks {
		if testing.Short() && name != "join" && name != "pattern" {
			continue
		}
		c, r := compile(t, attack[0]), record(attack[1])
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, cost, err := c.Match("a/b", r)
		runtime.ReadMemStats(&after)
		if !errors.Is(err, ErrTooCostly) || cost != MaxCost {
			t.Errorf("%s: got cost %d and %v", name, cost, err)
		}
		if allocated := after.TotalAlloc - before.TotalAlloc; name == "join" && allocated > MaxCost/2 {
			t.Errorf("%s: allocated %d bytes", name, allocated)
		}
		if _, _, err := c.Match("a/b", record("[]")); isFatal(err) && name != "lists" {
			t.Errorf("%s: the next message gives %v", name, err)
		}
	}
}

// TestLongTextInLargePayload searches for a plain text in any case.
func TestLongTextInLargePayload(t *testing.T) {
	wanted := strings.Repeat("Order 4711, Straße ſ; ", 10)
	c, padding := compile(t, `payload.matches("(?i)`+wanted+`")`), strings.Repeat("x\xff", 1<<19)
	for end, want := range map[string]bool{
		wanted: true, strings.ToUpper(wanted): true, strings.ReplaceAll(wanted, "ß", "ẞ"): true, wanted[1:]: false,
	} {
		if matches, _, err := c.Match("a", record(padding+end)); matches != want || err != nil {
			t.Errorf("%q: got %t and %v", end, matches, err)
		}
	}
}

// TestLoopsAreLinear doubles the length of an array and of an object.
func TestLoopsAreLinear(t *testing.T) {
	c := compile(t, `json.all(x, x != null)`)
	for _, format := range []string{`[%s0]`, `{%s"":0}`} {
		element := map[byte]string{'[': `0,`, '{': `"":0,`}[format[0]]
		var costs []int64
		for _, n := range []int{1000, 2000} {
			matches, cost, err := c.Match("a", record(fmt.Sprintf(format, strings.Repeat(element, n))))
			if costs = append(costs, cost); !matches || err != nil {
				t.Errorf("%s: got %t and %v", format, matches, err)
			}
		}
		if costs[1] > 2*costs[0] {
			t.Errorf("%s: the costs are %v", format, costs)
		}
	}
}

// TestMatchStops stops each kind of long work at its third step.
func TestMatchStops(t *testing.T) {
	for _, work := range [][2]string{
		attacks["loops"], attacks["numbers"], attacks["equal"],
		{`!payload.matches("(a|aa){10}b")`, strings.Repeat("a", 500_000)},
		{strings.Repeat("true && ", 30) + "true", ""}, // only many messages add up to a step
	} {
		c, r, steps := compile(t, work[0]), record(work[1]), 0
		c.OnStep(func() error {
			if steps++; steps < 3 {
				return nil
			}
			return context.Canceled
		})
		matches, _, err := c.Match("a", r)
		for i := 0; i < 100 && err == nil && work[1] == ""; i++ {
			matches, _, err = c.Match("a", r)
		}
		if matches || !errors.Is(err, context.Canceled) || steps != 3 {
			t.Errorf("%.40s: got %t and %v after %d steps", work[0], matches, err, steps)
		}
	}
}

func jsonValue(depth int) *rapid.Generator[any] {
	text := rapid.StringOfN(rapid.RuneFrom([]rune("ab\"\\]},: é\n")), 0, 3, -1)
	choices := []*rapid.Generator[any]{
		text.AsAny(), rapid.SampledFrom([]any{nil, true, false, 0.0, 1.0, -1.5, 1e30}),
	}
	if depth > 0 {
		inner := jsonValue(depth - 1)
		choices = append(choices, rapid.SliceOfN(inner, 0, 3).AsAny(), rapid.MapOfN(text, inner, 0, 3).AsAny())
	}
	return rapid.OneOf(choices...)
}

// TestJSONModel compares the scanner with a tree from encoding/json, which CEL reads with its own types.
func TestJSONModel(t *testing.T) {
	predicates := map[string]*Predicate{}
	for _, text := range []string{
		`json.a == json.b`, `json[0] == json[1]`, `json[0] in json[1]`, `"a" in json`, `has(json.a.b)`, `size(json) == 2`,
		`json.exists(x, x == "a" || x == 1)`, `json.all(k, json[k] != null)`, `json == ["a"]`, `[1, "a"] != json`,
		`json.exists(x, x.exists(y, y > 0))`, `json[1] < 1`, `type(json[0]) == map`, `json == json`,
	} {
		predicates[text] = compile(t, text)
	}
	rapid.Check(t, func(t *rapid.T) {
		payload, _ := json.MarshalIndent(jsonValue(3).Draw(t, "value"), "", " ")
		if rapid.Bool().Draw(t, "compact") {
			payload, _ = json.Marshal(json.RawMessage(payload))
		}
		var tree any
		if err := json.Unmarshal(payload, &tree); err != nil {
			t.Fatal(err)
		}
		own, model := parseJSON(new(tally), payload), types.DefaultTypeAdapter.NativeToValue(tree)
		if types.Equal(own, model) != types.True || types.Equal(model, own) != types.True {
			t.Fatalf("%s is read as another value", payload)
		}
		for text, c := range predicates {
			got, _, err := c.Match("a", record(string(payload)))
			want, _, _ := c.program.Eval(map[string]any{"json": model})
			if got != (want == types.True) || isFatal(err) {
				t.Fatalf("%s for %s: got %t and %v, want %v", text, payload, got, err, want)
			}
		}
	})
}

func FuzzMatch(f *testing.F) {
	f.Add(`json.a.exists(x, x == headers.b) || payload.matches("a+")`, `{"a": ["\\", {"": 1e999}]}`)
	f.Add(`json == json`, `[{"a": [true, null]}, -0]`)
	f.Fuzz(func(t *testing.T, text, payload string) {
		c, err := Compile(text)
		if err != nil {
			return
		}
		c.input.record = record(payload)
		if _, _, err := c.program.Eval(&c.input); strings.HasPrefix(fmt.Sprint(err), "internal error") { // a panic
			t.Fatal(err)
		}
	})
}

func BenchmarkMatch(b *testing.B) {
	r := record(`{"id": 42, "note": "`+strings.Repeat("x", 150)+`", "total": 120, "items": [{"sku": "A"}]}`,
		message.Header{Key: "type", Value: []byte("paid")})
	for _, text := range []string{`json.total > 500`, `headers.type == "new"`, `payload.contains("timeout")`} {
		b.Run(text, func(b *testing.B) {
			c, cost := compile(b, text), int64(0)
			for b.Loop() {
				_, cost, _ = c.Match("orders/42", r)
			}
			b.ReportMetric(float64(cost), "cost")
		})
	}
}

// BenchmarkCostliest measures how long one message can keep a processor busy.
func BenchmarkCostliest(b *testing.B) {
	for name, attack := range attacks {
		b.Run(name, func(b *testing.B) {
			c, r := compile(b, attack[0]), record(attack[1])
			for b.Loop() {
				_, _, _ = c.Match("a/b", r)
			}
		})
	}
}
