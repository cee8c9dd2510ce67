package ingest

import (
	"encoding/json"
	"fmt"
	"unicode/utf8"

	"everpage/wal/pg"
)

// ImportOrigin is the resource manager number in the origin of versions that came from a base backup. No resource
// manager has it.
const ImportOrigin = 0xFF

// ConfigFile is a configuration file of the base backup, stored as a redo.MetaFile object.
type ConfigFile struct {
	Path    string `json:"path"` // relative to PGDATA
	Mode    uint32 `json:"mode"` // permission bits
	Content []byte `json:"content"`
	// Raw holds a path that is not valid UTF-8, which a JSON string cannot represent. It is set only in the encoding.
	Raw []byte `json:"raw_path,omitempty"`
}

// EncodeFile encodes the value of a redo.MetaFile object.
func EncodeFile(f ConfigFile) []byte {
	if !utf8.ValidString(f.Path) {
		f.Path, f.Raw = pg.Text(f.Path), []byte(f.Path)
	}
	b, err := json.Marshal(f)
	if err != nil {
		panic(err) // strings and bytes always encode
	}
	return b
}

// DecodeFile decodes the output of EncodeFile.
func DecodeFile(b []byte) (ConfigFile, error) {
	var f ConfigFile
	if err := json.Unmarshal(b, &f); err != nil {
		return f, fmt.Errorf("configuration file: %w", err)
	}
	if f.Raw != nil {
		f.Path, f.Raw = string(f.Raw), nil
	}
	return f, nil
}
