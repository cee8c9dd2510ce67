package workload

import (
	"context"
	"path/filepath"

	"everpage/deploy/test/pgtest"
)

// Brief runs the parts of Mixed and Indexes that change heaps, indexes and transaction state, at a fraction of their
// cost. It omits pgbench's tables, catalog rewrites and new databases, and each section logs after-images only for the
// resource managers that it is meant to exercise. The server needs pgtest.OracleSettings with autovacuum off.
func Brief(ctx context.Context, s *pgtest.Server) error {
	dir := filepath.Join(filepath.Dir(s.DataDir()), "workload")
	r := &run{server: s, result: &Result{}, options: Options{Seed: 1, Rows: 100, Transactions: 20, Burn: 1000, Dir: dir}}
	if err := s.MakeDir(dir); err != nil {
		return err
	}
	for _, name := range []string{"w1", "w2"} {
		if err := r.tablespace(ctx, name); err != nil {
			return err
		}
	}
	vars := map[string]string{"ts1": "w1", "ts2": "w2", "tmpcopy": filepath.Join(dir, "rows")}
	mixed := func(name string) func() error {
		return func() error { return r.mixedScripts(ctx, 1, vars, name) }
	}
	for _, section := range []struct {
		managers string
		run      func() error
	}{
		{"btree", mixed("10_btree")},
		{"heap,heap2", mixed("20_heap")},
		{"sequence,heap2", mixed("30_storage")},
		{"heap,heap2", func() error { return r.concurrent(ctx, 1) }},
		{"all", mixed("60_xact")},
		{"hash,gin,gist,spgist,brin,generic", func() error {
			// The prepared transaction would keep vacuum from removing index entries.
			if _, err := s.SQL(ctx, "postgres", "commit prepared 'p_stays'"); err != nil {
				return err
			}
			return r.indexScripts(ctx, 1)
		}},
	} {
		set := "alter role postgres set wal_consistency_checking = '" + section.managers + "'"
		if _, err := s.SQL(ctx, "postgres", set); err != nil {
			return err
		}
		if err := section.run(); err != nil {
			return err
		}
	}
	return nil
}
