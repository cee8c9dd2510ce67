package machine

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/postmaster"
	"everpage/cmd/internal/keptfiles"
)

// This file keeps a typo in the settings from stopping the database. PostgreSQL alone decides what is one.

// rejectedSuffix ends the name of a file that was replaced by the one last in force.
const rejectedSuffix = ".rejected"

// launch is a server that is about to start, in the directory to which the link "data" leads.
type launch struct {
	*Machine
	bin       string
	dir       string
	arguments []string
	computed  []string // the settings among them that the user may replace
}

// show returns the value of a setting, or PostgreSQL's message if it rejects the settings.
func (l *launch) show(name string) (string, error) {
	var value, messages strings.Builder
	cmd := l.command(l.bin, "postgres", slices.Concat([]string{"-C", name}, l.arguments, []string{"-c", "log_line_prefix="})...)
	cmd.Stdout, cmd.Stderr = &value, &messages
	if err := postmaster.Run(cmd); err != nil {
		return "", err
	}
	switch cmd.ProcessState.ExitCode() {
	case 0:
		return strings.TrimSpace(value.String()), nil
	case 1, 2:
		return "", rejectedError(oneLine(messages.String()))
	}
	return "", fmt.Errorf("postgres -C: %s: %s", cmd.ProcessState, oneLine(messages.String()))
}

// rejectedError is PostgreSQL's message about invalid settings.
type rejectedError string

func (e rejectedError) Error() string { return string(e) }

// oneLine joins the messages of a server that has failed to start, without the routine ones.
func oneLine(messages string) string {
	var words []string
	for line := range strings.Lines(messages) {
		if !strings.Contains(line, "starting PostgreSQL") && !strings.Contains(line, "listening on") && !strings.Contains(line, "is shut down") {
			words = append(words, strings.Fields(line)...)
		}
	}
	return strings.Join(words, " ")
}

func (l *launch) readSettings(root *os.Root) keptfiles.Settings {
	return keptfiles.ReadSettings(keptfiles.FS(root), l.path(currentLink))
}

// values returns the settings of the directory's own files and of the command line.
func (l *launch) values() (values map[string]string, _ error) {
	err := l.inDirectory(l.dir, func(root *os.Root) error {
		values = l.readSettings(root).Values
		return nil
	})
	if err != nil {
		return nil, err
	}
	maps.Copy(values, parseOptions(l.Options))
	return values, nil
}

// accept returns the configured wal_level. If PostgreSQL rejects the settings but accepts those that were last in force, it puts
// these in their place, and also returns the rejection.
func (l *launch) accept() (level string, rejection, _ error) {
	level, rejection = l.show("wal_level")
	if _, isRejected := errors.AsType[rejectedError](rejection); !isRejected {
		return level, nil, rejection
	}
	var replaced []string
	err := l.inDirectory(l.dir, func(root *os.Root) (err error) {
		replaced, err = l.restoreInForce(root)
		return err
	})
	if err != nil || len(replaced) == 0 {
		return "", nil, errors.Join(rejection, err)
	}
	level, err = l.show("wal_level")
	if err != nil { // then the fault is this machine's
		return "", nil, errors.Join(err, l.inDirectory(l.dir, func(root *os.Root) error { return restoreRejected(root, replaced) }))
	}
	return level, fmt.Errorf("%w. The server runs with the settings that were last in force, and the rejected ones are in %s",
		rejection, strings.Join(replaced, rejectedSuffix+", ")+rejectedSuffix), nil
}

// restoreInForce returns the files that differed from those last in force.
func (l *launch) restoreInForce(root *os.Root) (replaced []string, _ error) {
	encoded, err := root.ReadFile(keptfiles.InForceFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var inForce map[string][]byte
	if err := json.Unmarshal(encoded, &inForce); err != nil {
		return nil, fmt.Errorf("%s: %w", keptfiles.InForceFile, err)
	}
	all := l.readSettings(root).Files
	maps.Copy(all, inForce)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		wanted, wasInForce := inForce[name]
		content, err := root.ReadFile(name)
		if err == nil && wasInForce && bytes.Equal(content, wanted) {
			continue
		}
		replaced = append(replaced, name)
		if err := root.Rename(name, name+rejectedSuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if !wasInForce {
			continue
		}
		if err := replaceFile(root, name, wanted); err != nil {
			return nil, err
		}
	}
	return replaced, nil
}

func restoreRejected(root *os.Root, names []string) error {
	for _, name := range names {
		if err := root.Rename(name+rejectedSuffix, name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// recordInForce records the settings as in force, unless they have changed after a time at which PostgreSQL has accepted them.
func (l *launch) recordInForce(accepted time.Time) error {
	stored, err := os.OpenRoot(clone.OverlayOf(l.dir)) // the kernel's times lag behind direct writes
	if err != nil {
		return err
	}
	defer stored.Close()
	return l.inDirectory(l.dir, func(root *os.Root) error {
		files := l.readSettings(root).Files
		for name := range files {
			if info, err := stored.Stat(name); err != nil || info.ModTime().After(accepted) {
				return nil
			}
		}
		encoded, err := json.Marshal(files)
		if err != nil {
			return err
		}
		if before, _ := root.ReadFile(keptfiles.InForceFile); bytes.Equal(before, encoded) { // there may be none
			return nil
		}
		return replaceFile(root, keptfiles.InForceFile, encoded)
	})
}
