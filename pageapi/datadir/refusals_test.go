package datadir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/wal/pg"
)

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
