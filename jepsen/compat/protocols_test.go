package compat

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	_ "chorale/api" // registers the .proto files
	"chorale/internal/must"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// protobufNames lists what the wire format, JSON and generated code depend on. So a field can't even be renamed. It has
// the stable calls, and the types that those lead to through stable fields.
func protobufNames(t *testing.T) []string {
	l := protobufLister{experimental: experimentalProtobuf(t), seen: map[protoreflect.FullName]bool{}}
	protoregistry.GlobalFiles.RangeFilesByPackage("chorale.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			l.addService(f.Services().Get(i))
		}
		return true
	})
	return l.lines
}

type protobufLister struct {
	experimental map[string]bool
	seen         map[protoreflect.FullName]bool
	lines        []string
}

// visit reports whether d is a stable part of the protocol that isn't listed yet.
func (l *protobufLister) visit(d protoreflect.Descriptor) bool {
	name, ours := strings.CutPrefix(string(d.FullName()), "chorale.v1.")
	isNew := !l.seen[d.FullName()]
	l.seen[d.FullName()] = true
	return ours && isNew && !l.experimental[name]
}

func (l *protobufLister) add(d protoreflect.Descriptor, format string, args ...any) {
	line := strings.ReplaceAll(fmt.Sprintf(format, args...), "chorale.v1.", "")
	l.lines = append(l.lines, d.ParentFile().Path()+": "+line)
}

func (l *protobufLister) addService(s protoreflect.ServiceDescriptor) {
	if !l.visit(s) {
		return
	}
	stream := map[bool]string{true: "stream "}
	for i := range s.Methods().Len() {
		if m := s.Methods().Get(i); l.visit(m) {
			l.add(m, "rpc %s(%s%s) %s%s", m.FullName(),
				stream[m.IsStreamingClient()], m.Input().FullName(), stream[m.IsStreamingServer()], m.Output().FullName())
			l.addMessage(m.Input())
			l.addMessage(m.Output())
		}
	}
}

func (l *protobufLister) addMessage(m protoreflect.MessageDescriptor) {
	if m == nil || !l.visit(m) {
		return
	}
	l.add(m, "message %s", m.FullName())
	for i := range m.Fields().Len() {
		if f := m.Fields().Get(i); l.visit(f) {
			l.add(f, "%s", nameOfField(f))
			l.addMessage(f.Message())
			l.addEnum(f.Enum())
		}
	}
}

func (l *protobufLister) addEnum(e protoreflect.EnumDescriptor) {
	if e == nil || !l.visit(e) {
		return
	}
	for i := range e.Values().Len() {
		if value := e.Values().Get(i); l.visit(value) {
			l.add(e, "enum %s %s = %d", e.FullName(), value.Name(), value.Number())
		}
	}
}

func nameOfField(f protoreflect.FieldDescriptor) string {
	kind := f.Kind().String()
	switch {
	case f.Message() != nil:
		kind = string(f.Message().FullName())
	case f.Enum() != nil:
		kind = string(f.Enum().FullName())
	}
	switch {
	case f.Cardinality() == protoreflect.Repeated:
		kind = "repeated " + kind
	case f.HasOptionalKeyword():
		kind = "optional " + kind
	case f.ContainingOneof() != nil:
		kind += " in " + string(f.ContainingOneof().Name())
	}
	return fmt.Sprintf("field %s = %d %s (%s)", f.FullName(), f.Number(), kind, f.JSONName())
}

// schema has the fields of an OpenAPI schema that clients depend on.
type schema struct {
	Ref                  string `json:"$ref"`
	Type                 any
	Enum                 []any
	Required             []string
	Properties           map[string]schema
	Items                *schema
	OneOf                []schema
	AdditionalProperties json.RawMessage
}

type parameter struct {
	Ref      string `json:"$ref"`
	Name, In string
	Required bool
	Schema   schema
}

// body is the body of a request or a response.
type body struct {
	Ref     string `json:"$ref"`
	Content map[string]struct{ Schema schema }
}

type operation struct {
	Parameters  []parameter
	RequestBody body
	Responses   map[string]body
}

type openAPI struct {
	Paths      map[string]map[string]operation
	Components struct {
		Parameters map[string]parameter
		Responses  map[string]body
		Schemas    map[string]schema
	}
}

// httpNames lists the routes, parameters, statuses and fields of openapi.json. The tests of node/web check that
// this file describes each response.
func httpNames(t *testing.T) (out []string) {
	var spec openAPI
	must.OK(t, json.Unmarshal([]byte(readFile(t, root, "node/web/openapi.json")), &spec))
	for path, methods := range spec.Paths {
		for method, o := range methods {
			out = append(out, spec.namesOf(strings.ToUpper(method)+" "+path, o)...)
		}
	}
	for name, s := range spec.Components.Schemas {
		out = append(out, s.names("schema "+name)...)
	}
	return out
}

// commonStatuses mean the same for all routes, so they are listed once.
var commonStatuses = []string{"400", "401", "403", "429", "503", "504"}

func (spec openAPI) namesOf(route string, o operation) (out []string) {
	var required []string
	for _, p := range o.Parameters {
		if p.Ref != "" {
			p = spec.Components.Parameters[target(p.Ref)]
		}
		if p.Required {
			required = append(required, p.Name)
		}
		out = append(out, p.Schema.names(route+" "+p.In+" "+p.Name)...)
	}
	slices.Sort(required)
	out = append(out, fmt.Sprintf("%s requires %v", route, required)) // one line, so that an addition changes it
	out = append(out, o.RequestBody.names(route+" body")...)
	for status, response := range o.Responses {
		if response.Ref != "" {
			response = spec.Components.Responses[target(response.Ref)]
		}
		if slices.Contains(commonStatuses, status) {
			out = append(out, "a route can answer "+status)
		} else {
			out = append(out, route+" "+status)
		}
		if status < "400" { // all errors have the same schema
			out = append(out, response.names(route+" "+status)...)
		}
	}
	return out
}

func (b body) names(prefix string) (out []string) {
	for kind, content := range b.Content {
		out = append(out, content.Schema.names(prefix+" "+kind)...)
	}
	return out
}

func (s schema) names(prefix string) (out []string) {
	switch {
	case s.Ref != "":
		out = append(out, prefix+": "+target(s.Ref))
	case s.Type != nil:
		out = append(out, fmt.Sprintf("%s: %v", prefix, s.Type))
	}
	for _, value := range s.Enum {
		out = append(out, fmt.Sprintf("%s can be %v", prefix, value))
	}
	for _, name := range s.Required {
		out = append(out, prefix+" always has "+name)
	}
	for name, property := range s.Properties {
		out = append(out, property.names(prefix+"."+name)...)
	}
	for _, choice := range s.OneOf {
		out = append(out, choice.names(prefix)...)
	}
	if s.Items != nil {
		out = append(out, s.Items.names(prefix+"[]")...)
	}
	if values := (schema{}); json.Unmarshal(s.AdditionalProperties, &values) == nil {
		out = append(out, values.names(prefix+".*")...)
	}
	return out
}

// target returns the last part of a reference.
func target(ref string) string { return ref[strings.LastIndex(ref, "/")+1:] }
