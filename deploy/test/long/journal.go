package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// result is the outcome of a part's last attempt.
type result string

const (
	notRun      result = "not run"
	interrupted result = "interrupted" // recorded when an attempt begins, so that it needs no signal handler
	failed      result = "failed"
	passed      result = "passed"
)

// record is what the journal knows of a part.
type record struct {
	Result   result        `json:"result"`
	Commit   string        `json:"commit"`
	Duration time.Duration `json:"duration"`
	Failures int           `json:"failures"` // of all attempts; a later one can pass just because of its seed
}

// journal is a directory with the record and the logs of each part.
type journal string

func (j journal) recordPath(p part) string { return filepath.Join(string(j), p.name+".json") }

// logPath numbers the logs so that no attempt overwrites that of a failure, which has its seed.
func (j journal) logPath(p part, r record) string {
	return filepath.Join(string(j), fmt.Sprintf("%s.%d.log", p.name, r.Failures+1))
}

func (j journal) read(p part) (record, error) {
	data, err := os.ReadFile(j.recordPath(p))
	if errors.Is(err, fs.ErrNotExist) {
		return record{Result: notRun}, nil
	}
	if err != nil {
		return record{}, err
	}
	var r record
	if err := json.Unmarshal(data, &r); err != nil {
		return record{}, fmt.Errorf("%s: %w; delete it to repeat the part", j.recordPath(p), err)
	}
	return r, nil
}

func (j journal) write(p part, r record) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	temporary := j.recordPath(p) + ".new"
	if err := os.WriteFile(temporary, data, 0o644); err != nil {
		return err
	}
	return os.Rename(temporary, j.recordPath(p))
}
