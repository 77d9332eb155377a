package web

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

var rewrite = flag.Bool("rewrite", false, "let TestSchemas write the generated part of openapi.json")

const (
	protoPackage = protoreflect.FullName("chorale.v1")
	schemaPrefix = "#/components/schemas/"
)

// firstGenerated matches the beginning of the generated schemas. They are the rest of the file.
var firstGenerated = regexp.MustCompile(`(?m)^ +"\w+": \{\n +"x-message"`)

// TestSchemas generates a schema for each message that the hand-written part of openapi.json refers to.
func TestSchemas(t *testing.T) {
	g := generator{t: t, comments: readComments(t), stable: map[string]bool{}}
	for _, item := range at(spec(), "paths") {
		for _, operation := range at(item) {
			g.visit(operation, at(operation)["x-experimental"] == nil)
		}
	}
	var schemas []string
	for _, name := range slices.Sorted(maps.Keys(g.stable)) {
		if handWritten(name) == nil {
			schemas = append(schemas, g.schema(g.message(name)))
		}
	}
	head := openAPI[:firstGenerated.FindIndex(openAPI)[0]]
	want := fmt.Appendf(nil, "%s%s\n    }\n  }\n}\n", head, strings.Join(schemas, ",\n"))
	if *rewrite {
		must.OK(t, os.WriteFile("openapi.json", want, 0o644))
	} else if !bytes.Equal(openAPI, want) {
		t.Error("openapi.json differs from the .proto files: run go test ./node/web -run Schemas -rewrite")
	}
}

// handWritten returns nil for a schema that is generated.
func handWritten(name string) map[string]any {
	if s := at(spec(), "components", "schemas", name); s["x-message"] == nil {
		return s
	}
	return nil
}

type generator struct {
	t        *testing.T
	comments map[protoreflect.FullName]string
	stable   map[string]bool // has all schemas in use; false if only experimental operations use one
}

// experimentalField ends the comment of a field that can change, although its message is stable.
const experimentalField = "Experimental."

var schemaReference = regexp.MustCompile(schemaPrefix + `(\w+)`)

// visit notes the schemas that a value refers to, directly or through others.
func (g *generator) visit(v any, stable bool) {
	for _, match := range schemaReference.FindAllStringSubmatch(fmt.Sprint(v), -1) {
		name := match[1]
		if was, seen := g.stable[name]; seen && (was || !stable) {
			continue
		}
		g.stable[name] = stable
		if s := handWritten(name); s != nil {
			g.visit(s, stable)
		} else {
			for line := range strings.Lines(g.schema(g.message(name))) {
				g.visit(line, stable && !strings.Contains(line, experimentalField))
			}
		}
	}
}

func (g *generator) message(name string) protoreflect.MessageDescriptor {
	m, err := protoregistry.GlobalTypes.FindMessageByName(protoPackage.Append(protoreflect.Name(name)))
	if err != nil {
		g.t.Fatalf("%s is neither a hand-written schema nor a message: %v", name, err)
	}
	return m.Descriptor()
}

// schema describes api.Object of a message, with one line for each field.
func (g *generator) schema(m protoreflect.MessageDescriptor) string {
	required, properties := []string{}, []string{}
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		if !api.Omittable(f) {
			required = append(required, api.Key(f))
		}
		p := typeOf(f)
		switch {
		case f.IsList():
			p = map[string]any{"type": "array", "items": p}
		case f.IsMap():
			p = map[string]any{"type": "object", "additionalProperties": typeOf(f.MapValue())}
		}
		if text := g.comments[f.FullName()]; text != "" {
			p["description"] = text
		}
		if strings.HasSuffix(g.comments[f.FullName()], experimentalField) {
			p["x-experimental"] = true
		}
		properties = append(properties, fmt.Sprintf("\n          %q: %s", api.Key(f), oneLine(p)))
	}
	lines := []string{fmt.Sprintf(`"x-message": %q`, m.FullName())}
	if !g.stable[string(m.Name())] {
		lines = append(lines, `"x-experimental": true`)
	}
	if text := g.comments[m.FullName()]; text != "" {
		lines = append(lines, `"description": `+oneLine(text))
	}
	lines = append(lines, `"type": "object"`, `"required": `+oneLine(required),
		`"properties": {`+strings.Join(properties, ",")+"\n        }")
	return fmt.Sprintf("      %q: {\n        %s\n      }", m.Name(), strings.Join(lines, ",\n        "))
}

func oneLine(v any) string { return strings.TrimSpace(string(appendJSON(nil, v))) }

// typeOf returns the schema of a field, or of the elements of a list.
func typeOf(f protoreflect.FieldDescriptor) map[string]any {
	switch f.Kind() {
	case protoreflect.MessageKind:
		switch f.Message().FullName() {
		case "google.protobuf.Timestamp":
			return map[string]any{"type": "string", "format": "date-time"}
		case "google.protobuf.Duration":
			return map[string]any{"type": "number"}
		}
		return map[string]any{"$ref": schemaPrefix + string(f.Message().Name())}
	case protoreflect.EnumKind:
		var names []string
		for i := range f.Enum().Values().Len() {
			if name := strings.ToLower(string(f.Enum().Values().Get(i).Name())); !strings.HasSuffix(name, "unspecified") {
				names = append(names, name)
			}
		}
		return map[string]any{"type": "string", "enum": names}
	case protoreflect.BoolKind:
		return map[string]any{"type": "boolean"}
	case protoreflect.StringKind:
		return map[string]any{"type": "string"}
	case protoreflect.BytesKind:
		return map[string]any{"type": "string", "contentEncoding": "base64"}
	case protoreflect.DoubleKind, protoreflect.FloatKind:
		return map[string]any{"type": "number"}
	}
	return map[string]any{"type": "integer", "format": "int64"}
}

// declaration matches a message or a field in a .proto file, with the comment before it.
var declaration = regexp.MustCompile(`(?m)^((?: *//.*\n)*)(?:message (\w+) \{| +\w.* (\w+) = \d+;)`)

// readComments returns the comments of messages and fields. The compiled descriptors don't have them.
func readComments(t *testing.T) map[protoreflect.FullName]string {
	files, err := filepath.Glob("../../api/chorale/v1/*.proto")
	must.OK(t, err)
	comments := map[protoreflect.FullName]string{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		must.OK(t, err)
		var message protoreflect.FullName
		for _, match := range declaration.FindAllStringSubmatch(string(text), -1) {
			name := message.Append(protoreflect.Name(match[3]))
			if match[2] != "" {
				message = protoPackage.Append(protoreflect.Name(match[2]))
				name = message
			}
			words := slices.DeleteFunc(strings.Fields(match[1]), func(word string) bool { return word == "//" })
			comments[name] = strings.Join(words, " ")
		}
	}
	return comments
}

func TestOpenAPIHasAllRoutes(t *testing.T) {
	var served, described []string
	for _, r := range routes {
		served = append(served, fmt.Sprintln(r.method, r.path, r.operation().parameters, r.readsBody()))
	}
	for path, item := range at(spec(), "paths") {
		for method, operation := range at(item) {
			var names []any
			parameters, _ := at(operation)["parameters"].([]any)
			for _, p := range parameters {
				if at(p)["in"] == "query" {
					names = append(names, at(p)["name"])
				}
			}
			_, hasBody := at(operation)["requestBody"]
			described = append(described, fmt.Sprintln(strings.ToUpper(method), path, names, hasBody))
		}
	}
	slices.Sort(served)
	slices.Sort(described)
	if diff := cmp.Diff(served, described); diff != "" {
		t.Errorf("the routes differ from openapi.json (-served +described):\n%s", diff)
	}
}

// TestSubscriptionParameters checks that no option gets lost between HTTP and the request, including those that are
// added later.
func TestSubscriptionParameters(t *testing.T) {
	parsedByHand := strings.Fields(`from after last position until extend diff slot slots key_levels group lease
		limit wait compress lastEventId`)
	setByHand := strings.Fields(`after_seq from_time from_tip from_latest from_last position until until_tip until_seq
		since slot text accept_packed`)
	onlyForGRPC := strings.Fields("resume compress max_batch_bytes max_topics max_keep_alive_millis")

	o := operations()["GET /v1/messages"]
	fields := new(api.SubscribeRequest).ProtoReflect().Descriptor().Fields()
	covered := slices.Concat(setByHand, onlyForGRPC)
	for _, key := range o.parameters {
		if slices.Contains(parsedByHand, key) {
			continue
		}
		field := fields.ByName(o.fields[key])
		if field == nil {
			t.Errorf("the parameter %s sets no field of SubscribeRequest: give it an x-field in openapi.json", key)
			continue
		}
		covered = append(covered, string(field.Name()))

		x := exchange{operation: o, query: url.Values{"filter": {"a"}, key: {"1"}}} // 1 is valid for all types
		if q, err := x.readRequest(); err != nil || !q.ProtoReflect().Has(field) {
			t.Errorf("%s=1 doesn't set %s: got %v, %v", key, field.Name(), q, err)
		}
	}

	for i := range fields.Len() {
		if name := string(fields.Get(i).Name()); !slices.Contains(covered, name) {
			t.Errorf("HTTP can't set SubscribeRequest.%s: add a parameter with that x-field to openapi.json", name)
		}
	}
}
