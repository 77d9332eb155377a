package main

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"os/exec"
)

// This file runs the clients in Python of the scenarios large and publishers.

// python runs an interpreter that has asyncpg and nats-py. Its first run installs the packages.
const python = repository + "/client/python/tools.sh"

// pythonAccess tells a program in Python how to reach a server.
type pythonAccess struct {
	System  string            `json:"system"`
	Address string            `json:"address"`
	Options map[string]string `json:"options"`
}

// pythonCommand returns a command for a program of this directory, which reads its task as JSON.
func pythonCommand(ctx context.Context, task any, args ...string) (*exec.Cmd, error) {
	input, err := json.Marshal(task)
	cmd := exec.CommandContext(ctx, python, append([]string{"-B"}, args...)...)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+repository+"/client/python")
	cmd.Stdin = bytes.NewReader(input)
	return cmd, err
}
