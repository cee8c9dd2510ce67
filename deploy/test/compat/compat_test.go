package main

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// released is a small module with one of everything that is promised.
var released = map[string]string{
	"go.mod": "module everpage\ngo 1.27\n",
	"wal/wal.go": `package wal
type Record struct{ Length int }
func (r *Record) End(start int) int { return start + r.Length }
func Read(b []byte) Record { return Record{len(b)} }
`,
	"redo/redo.go": `package redo
import "everpage/wal"
func Apply(wal.Record) {}
`,
	"wal/internal/crc/crc.go":        "package crc\nfunc Sum() {}\n",
	"cmd/clone/clone.go":             "package clone\nfunc Create() {}\n",
	"cmd/node/node.go":               "package node\nfunc Run() {}\n",
	"cmd/node/internal/metrics/m.go": "package metrics\nvar _ = \"everpage_leader\"\n",
	"cmd/everpage/main.go": `package main
const exitUsage = 2
func main() { _ = struct{ LSN string 'json:"lsn"'; Pages int 'json:"pages"' }{} }
`,
}

const (
	movedRecord = `package record
type Record struct{ Length int }
func (r *Record) End(from int) int { return from + r.Length }
`
	aliasedRecord = `package wal
import "everpage/wal/internal/record"
type Record = record.Record
func Read(b []byte) Record { return Record{} }
`
)

func surfaceOf(t *testing.T, files map[string]string) *surface {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(strings.ReplaceAll(text, "'", "`")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	pkgs, err := load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return &surface{api: publicPackages(pkgs), objects: jsonObjects(pkgs), constants: constants(pkgs)}
}

func TestCompare(t *testing.T) {
	edit := func(file, old, new string) map[string]string {
		if !strings.Contains(released[file], old) {
			t.Fatalf("%s lacks %q", file, old)
		}
		return map[string]string{file: strings.Replace(released[file], old, new, 1)}
	}
	move := func(old, new string) map[string]string {
		return map[string]string{"wal/wal.go": aliasedRecord, "wal/internal/record/record.go": strings.ReplaceAll(movedRecord, old, new)}
	}
	before := surfaceOf(t, released)
	for _, c := range []struct {
		name    string
		changed map[string]string
		want    string // a part of the report; empty if the change is compatible
	}{
		{"new function", edit("wal/wal.go", "func Read", "func Write() {}\nfunc Read"), ""},
		{"internal package", edit("wal/internal/crc/crc.go", "Sum", "Checksum"), ""},
		{"package inside cmd", edit("cmd/clone/clone.go", "Create", "New"), ""},
		{"new JSON key", edit("cmd/everpage/main.go", "struct{", `struct{ XID int 'json:"xid"';`), ""},
		{"type moved behind an alias", move("Length", "Length"), ""},
		{"moved type lost a field", move("Length", "length"), "wal.Record.Length: removed"},
		{"moved type's method changed", move("from int", "from, to int"), "wal.Record).End: changed"},
		{"function removed", edit("cmd/node/node.go", "Run", "Serve"), "cmd/node.Run: removed"},
		{"parameter changed", edit("wal/wal.go", "b []byte", "b string"), "wal.Read: changed"},
		{"JSON key renamed", edit("cmd/everpage/main.go", `"lsn"`, `"position"`), "lsn: removed"},
		{"JSON value of another type", edit("cmd/everpage/main.go", "LSN string", "LSN uint64"), "lsn: changed from string to number"},
		{"JSON key became optional", edit("cmd/everpage/main.go", `"pages"`, `"pages,omitempty"`), "pages is always present: removed"},
		{"exit code", edit("cmd/everpage/main.go", "= 2", "= 64"), "exitUsage: changed from 2 to 64"},
		{"metric renamed", edit("cmd/node/internal/metrics/m.go", "leader", "is_leader"), "metric everpage_leader: removed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			files := maps.Clone(released)
			maps.Copy(files, c.changed)
			got := strings.Join(compare(before, surfaceOf(t, files)), "\n")
			if !strings.Contains(got, c.want) || c.want == "" && got != "" {
				t.Errorf("report: %q, want %q", got, c.want)
			}
		})
	}
}
