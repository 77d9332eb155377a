package web

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"path"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// openapi.json is more than documentation: the node reads from it which query parameters each route accepts. So the
// description can't differ from the code, and a simple option of a subscription needs no code in this package.

//go:embed openapi.json
var openAPI []byte

// operation is what openapi.json declares about the query of a route.
type operation struct {
	// parameters has all names that the route accepts.
	parameters []string
	// fields has the "x-field" of the parameters that have one: the field of api.SubscribeRequest that gets the value.
	fields map[string]protoreflect.Name
}

func (r route) operation() operation { return operations()[r.method+" "+r.path] }

// operations has keys such as "GET /v1/messages". It is built on first use, so that other commands don't pay for it.
var operations = sync.OnceValue(func() map[string]operation {
	type parameter struct {
		Name, In string
		Ref      string            `json:"$ref"`
		Field    protoreflect.Name `json:"x-field"`
	}
	var file struct {
		Paths      map[string]map[string]struct{ Parameters []parameter }
		Components struct{ Parameters map[string]parameter }
	}
	if err := json.Unmarshal(openAPI, &file); err != nil {
		panic(fmt.Sprint("web: openapi.json: ", err))
	}

	all := map[string]operation{}
	for pattern, methods := range file.Paths {
		for method, declared := range methods {
			o := operation{fields: map[string]protoreflect.Name{}}
			for _, p := range declared.Parameters {
				if p.Ref != "" {
					p = file.Components.Parameters[path.Base(p.Ref)]
				}
				if p.In == "query" {
					o.parameters = append(o.parameters, p.Name)
				}
				if p.Field != "" {
					o.fields[p.Name] = p.Field
				}
			}
			all[strings.ToUpper(method)+" "+pattern] = o
		}
	}
	return all
})

// setFields parses each given parameter that has an "x-field" into that field of the request.
func (x *exchange) setFields(request proto.Message) error {
	m := request.ProtoReflect()
	for _, key := range x.operation.parameters {
		name, ok := x.operation.fields[key]
		if !ok || !x.query.Has(key) {
			continue
		}

		field := m.Descriptor().Fields().ByName(name)
		value, err := x.fieldValue(key, m.NewField(field))
		if err != nil {
			return err
		}
		m.Set(field, value)
	}
	return nil
}

// fieldValue parses a parameter as a value with the same type as empty.
func (x *exchange) fieldValue(key string, empty protoreflect.Value) (protoreflect.Value, error) {
	switch v := empty.Interface().(type) {
	case string:
		return protoreflect.ValueOfString(x.query.Get(key)), nil
	case bool:
		flag, err := x.flag(key)
		return protoreflect.ValueOfBool(flag), err
	case uint64:
		number, err := x.number(key, 0, unlimited)
		return protoreflect.ValueOfUint64(number), err
	case protoreflect.List:
		for _, text := range x.query[key] {
			v.Append(protoreflect.ValueOfString(text))
		}
		return protoreflect.ValueOfList(v), nil
	default:
		return empty, fmt.Errorf("parameter %s: x-field doesn't support the type %T", key, v)
	}
}
