package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"chorale/client"
)

// snapshot is the state after all messages up to a position. Both are in one file, so they can never disagree.
type snapshot struct {
	Balances map[string]int   // by topic
	Position *client.Position // nil at the beginning of the stream
}

func emptySnapshot() snapshot {
	return snapshot{Balances: map[string]int{}}
}

// load reads a snapshot. If there is no file yet, it returns an empty one.
func load(path string) (snapshot, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return emptySnapshot(), nil
	}
	if err != nil {
		return snapshot{}, err
	}

	s := emptySnapshot()
	if err := json.Unmarshal(data, &s); err != nil {
		return snapshot{}, fmt.Errorf("can't load %s: %w; delete it to replay from the beginning", path, err)
	}
	return s, nil
}

// save replaces the file atomically. A crash leaves either the old snapshot or the new one, and both are correct.
func save(path string, s snapshot) error {
	file, err := os.Create(path + ".new")
	if err != nil {
		return err
	}

	err = json.NewEncoder(file).Encode(s)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), path)
}
