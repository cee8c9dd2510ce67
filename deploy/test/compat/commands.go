package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

//go:embed testdata/listcommands.go
var listCommands []byte

// commands lists the commands and flags of a tree, hidden ones included. Settings in the environment and in the
// configuration file are named after flags, so this covers them, too. The tree's cmd/everpage is run with one more
// file, which prints the list in place of running a command.
func commands(dir string) (declarations, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	scratch, err := os.MkdirTemp("", "everpage-compat")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	source, overlay := filepath.Join(scratch, "list.go"), filepath.Join(scratch, "overlay.json")
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {filepath.Join(dir, "cmd/everpage/zz_list.go"): source}})
	if err != nil {
		return nil, err
	}
	for path, content := range map[string][]byte{source: listCommands, overlay: replace} {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			return nil, err
		}
	}
	list := exec.Command("go", "run", "-pgo=off", "-overlay", overlay, "./cmd/everpage")
	list.Dir, list.Stderr = dir, os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("list the commands of %s: %w", dir, err)
	}
	var d declarations
	err = json.Unmarshal(out, &d)
	return d, err
}
