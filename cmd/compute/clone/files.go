package clone

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// readJSON returns the zero value if the file does not exist.
func readJSON[T any](path string) (v T, _ error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return v, nil
	}
	if err != nil {
		return v, err
	}
	err = json.Unmarshal(b, &v)
	return v, err
}

// writeJSON stores a value with disk.Replace or disk.Swap.
func writeJSON(write func(path string, content []byte) error, path string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return write(path, b)
}

// ReadControl reads the pg_control of a data directory that is not an overlay.
func ReadControl(dir string) (pg.ControlFile, error) {
	content, err := os.ReadFile(filepath.Join(dir, datadir.ControlPath))
	if err != nil {
		return pg.ControlFile{}, err
	}
	return pg.ReadControl(content)
}
