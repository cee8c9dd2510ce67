package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const releasedProto = `syntax = "proto3";
package everpage.v1;
service Pages { rpc Get(Request) returns (Request); }
message Request { uint64 lsn = 1; uint32 block = 2; reserved 4; }
message Unused { string name = 1; }
enum Kind { KIND_NONE = 0; KIND_IMAGE = 1; }
`

func schemaOf(t *testing.T, text string) *schema {
	t.Helper()
	dir := t.TempDir()
	path := filepath.Join(dir, "everpage", "v1", "page.proto")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	s, err := compile(dir)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestCompare(t *testing.T) {
	if _, err := exec.LookPath("protoc"); err != nil {
		t.Skip("protoc is missing; make lint installs it")
	}
	released := schemaOf(t, releasedProto)
	for _, c := range []struct {
		name, old, new string
		want           string // a part of the report; empty if the change is allowed
	}{
		{"new field", "reserved 4;", "reserved 4; bool wait = 5;", ""},
		{"field reserved", "uint32 block = 2;", "reserved 2;", ""},
		{"enum value reserved", "KIND_IMAGE = 1;", "reserved 1;", ""},
		{"message deleted", "message Unused { string name = 1; }", "", ""},
		{"RPC deleted", "rpc Get(Request) returns (Request);", "", ""},
		{"field deleted", "uint32 block = 2;", "", `add "reserved 2;"`},
		{"the number before is reserved", "uint64 lsn = 1; uint32 block = 2;", "reserved 1;", `add "reserved 2;"`},
		{"enum value deleted", "KIND_IMAGE = 1;", "", `add "reserved 1;"`},
		{"number reused", "uint32 block = 2;", "uint32 shard = 2;", "number 2 has changed"},
		{"type changed", "uint32 block", "string block", "number 2 has changed"},
		{"reserved number used", "reserved 4;", "bool wait = 4;", "number 4 is no longer reserved"},
		{"RPC became a stream", "returns (Request)", "returns (stream Request)", "Pages.Get: changed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			current := schemaOf(t, strings.Replace(releasedProto, c.old, c.new, 1))
			got := strings.Join(compare(released, current), "\n")
			if !strings.Contains(got, c.want) || (c.want == "" && got != "") {
				t.Errorf("report: %q, want %q", got, c.want)
			}
		})
	}
}
