package fsm

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// Configuration files are kept by branch and LSN. A branch begins with what its parent had where it forked off, and versions that were given up are told.
func TestFilesAt(t *testing.T) {
	t.Parallel()
	s := &State{ID: "c", Main: 1, Branches: []Branch{{Number: 1, Imported: true}, {Number: 2, Parent: 1, Fork: 200, Imported: true}}}
	keep := func(branch uint32, at pg.LSN, content []byte, path string) error {
		next, _, err := s.Apply(s.Index+1, &command.KeepFiles{FilesVersion: command.FilesVersion{Branch: branch, LSN: at, Files: []command.File{{Path: []byte(path), Content: content}}}})
		s = next
		return err
	}
	content := func(branch uint32, at pg.LSN, path string) string {
		files, _, _ := s.FilesAt(branch, at)
		for _, f := range files {
			if string(f.Path) == path {
				return string(f.Content)
			}
		}
		return ""
	}
	if _, known, _ := s.FilesAt(1, 100); known {
		t.Error("nobody has asked, and the files are known")
	}
	for _, x := range []struct {
		branch        uint32
		at            pg.LSN
		content, path string
	}{{1, 100, "a1", "a"}, {1, 150, "b1", "b"}, {1, 300, "a2", "a"}, {2, 250, "a3", "a"}} {
		if err := keep(x.branch, x.at, []byte(x.content), x.path); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range []struct {
		branch uint32
		at     pg.LSN
		a, b   string
	}{{1, 99, "", ""}, {1, 100, "a1", ""}, {1, 299, "a1", "b1"}, {1, 300, "a2", "b1"}, {2, 249, "a1", "b1"}, {2, 400, "a3", "b1"}} {
		if a, b := content(x.branch, x.at, "a"), content(x.branch, x.at, "b"); a != x.a || b != x.b {
			t.Errorf("lineage %d at %d: %q and %q, want %q and %q", x.branch, x.at, a, b, x.a, x.b)
		}
	}

	var refused *RejectedError
	for _, path := range []string{"/etc/passwd", "../x", ""} {
		if err := keep(1, 400, nil, path); !errors.As(err, &refused) || !refused.Never {
			t.Errorf("path %q: %v", path, err)
		}
	}
	large := make([]byte, MaxFilesVersion-10)
	for i := range large {
		large[i] = byte(rand.Uint32())
	}
	if err := keep(1, 400, append(large, large...), "a"); !errors.As(err, &refused) {
		t.Errorf("a version without a bound: %v", err)
	}
	for i := range 5 {
		if err := keep(1, 400+pg.LSN(i), large, "c"); err != nil {
			t.Fatal(err)
		}
	}
	total := 0
	for _, v := range s.Files {
		total += filesBytes(v.Files)
	}
	files, known, partly := s.FilesAt(1, 401)
	if total > maxFiles || !known || !partly || len(files) != 3 {
		t.Errorf("%d bytes are kept; where versions were given up there are %d files, known %t, partly %t", total, len(files), known, partly)
	}
	if !bytes.Equal([]byte(content(1, 500, "c")), large) || content(1, 500, "b") != "b1" {
		t.Error("the newest version is not whole")
	}
}
