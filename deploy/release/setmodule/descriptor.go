package main

import (
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
)

// Replacing the module's path as text would corrupt generated protobuf code, so this file decodes and encodes it.

// A generated file describes its .proto file in a protobuf message. That has the path of the Go package, after lengths
// that depend on it. protoc-gen-go writes the message as a sum of string literals, and ends one after each newline.

// descriptor finds these literals.
var descriptor = regexp.MustCompile(`(?s)_rawDesc = (".*?")\n\n`)

const plus = " +\n\t"

// setGoPackage changes the option go_package in the literals of a descriptor.
func setGoPackage(literals []byte, goPackage string) ([]byte, error) {
	file, err := parseDescriptor(literals)
	if err != nil {
		return nil, err
	}

	file.Options.GoPackage = &goPackage
	encoded, err := proto.Marshal(file)
	if err != nil {
		return nil, err
	}

	lines := []string{`""`}
	for line := range strings.Lines(string(encoded)) {
		lines = append(lines, strconv.Quote(line))
	}
	return []byte(strings.Join(lines, plus)), nil
}

func parseDescriptor(literals []byte) (*descriptorpb.FileDescriptorProto, error) {
	var encoded []byte
	for literal := range strings.SplitSeq(string(literals), plus) {
		line, err := strconv.Unquote(literal)
		if err != nil {
			return nil, err
		}
		encoded = append(encoded, line...)
	}

	file := new(descriptorpb.FileDescriptorProto)
	return file, proto.Unmarshal(encoded, file)
}
