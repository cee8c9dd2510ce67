package redo_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/workload"
	"everpage/wal/pg"
)

// On every major, redo of heaps and all index methods matches the server's after-images and its final data directory,
// as do the SLRUs and pg_control. The slow oracle tests use larger workloads and other settings.
func TestOracleOnEveryMajor(t *testing.T) {
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			f := recordWAL(t, major, "all", func(s *pgtest.Server) error { return workload.Brief(t.Context(), s) })
			r := newReplayer(t, major, f.Base)
			r.replay(f.WAL)
			r.finish()
			t.Logf("%d heap pages compared at the end", r.compareFinal(f.Final))
			t.Logf("%d index pages compared at the end", r.compareIndexes(f.Final, indexManagers...))
			r.report()
			r.failOnMismatches()
			r.requireHeapCompared()
			requireCompared(t, r.compared, indexManagers...)

			state := loadState(t, f.Base)
			state.replayAll(f)
			state.compare(f.Final)
		})
	}
}

// recordWAL runs work on a new server that logs after-images for the given resource managers. Neither autovacuum nor
// automatic checkpoints run, so the record types do not depend on timing. The files last until the test ends.
func recordWAL(t *testing.T, major pg.Major, managers string, work func(*pgtest.Server) error) *workload.Files {
	t.Helper()
	pgtest.NeedsServer(t)
	ctx := t.Context()
	settings := pgtest.Merge(pgtest.OracleSettings(int(major)), map[string]string{
		"wal_consistency_checking": managers, "autovacuum": "off", "checkpoint_timeout": "1d", "max_wal_size": "64GB",
		"wal_init_zero": "off",
	})
	s, err := pgtest.Init(ctx, pgtest.Config{Major: int(major), Settings: settings})
	if err != nil {
		t.Fatal(err)
	}
	pgtest.CloseWith(t, s)
	f := &workload.Files{Major: int(major), Base: filepath.Join(t.TempDir(), "base"), WAL: s.WALDir(), Final: s.DataDir()}
	for _, step := range []func() error{
		func() error { return s.CopyCold(f.Base) },
		func() error { return s.StartAgain(ctx) },
		func() error { return work(s) },
		func() error { return s.Stop(ctx, pgtest.Fast) },
	} {
		if err := step(); err != nil {
			t.Fatal(err)
		}
	}
	return f
}
