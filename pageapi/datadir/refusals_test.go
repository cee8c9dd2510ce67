package datadir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
)

func TestInconsistentPlansAreRefused(t *testing.T) {
	for says, change := range map[string]func(*fake, *Options){
		"cannot continue timeline 9":   func(_ *fake, o *Options) { o.Continue = true },
		"do not reach":                 func(_ *fake, o *Options) { o.WAL = &wal.Tail{Last: o.At - 64, End: o.At} },
		"cannot have its redo pointer": func(_ *fake, o *Options) { o.Standby = &Standby{CheckPoint: o.At - 8} },
		"tablespace 7 is listed twice": func(s *fake, _ *Options) { s.cluster.Tablespaces = []Tablespace{{Oid: 7}, {Oid: 7}} },
		"a.conf is listed twice":       func(s *fake, _ *Options) { s.cluster.Files = []ConfigFile{{Path: "a.conf"}, {Path: "a.conf"}} },
		"has 33 pages":                 func(s *fake, _ *Options) { s.slrus[pg.Xact] = []SLRUSegment{{Pages: 33}} },
	} {
		s := newFake(15)
		o := s.options()
		change(s, &o)
		if _, err := Plan(t.Context(), s, o); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%v, want %q", err, says)
		}
	}
}

func TestFileOfAPreparedTransactionIsNotLeftOut(t *testing.T) {
	b := &builder{c: &Cluster{TwoPhase: []TwoPhase{{XID: 900}}}, missing: map[pg.RelFileLocator]bool{}}
	if err := b.leaveOut(t.Context(), nil, nil, pg.RelFileLocator{Rel: 20000}); err == nil {
		t.Error("a file without a visible relation was left out")
	}
}

func TestOccupiedTablespaceIsNotOverwritten(t *testing.T) {
	dir, occupied := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(occupied, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s := newFake(15)
	s.cluster.Tablespaces = []Tablespace{{Oid: 7000, Location: occupied}}
	o := s.options()
	o.TablespaceTarget = TablespacesBeside(dir, map[string]string{occupied: occupied})
	if err := Write(t.Context(), plan(t, s, o), dir, WriteOptions{}); err == nil || !strings.Contains(err.Error(), "is not empty") {
		t.Errorf("writing to %s: %v", occupied, err)
	}
	if err := CheckEmpty(dir); err != nil {
		t.Error(err)
	}
}
