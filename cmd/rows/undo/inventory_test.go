package undo_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/inventory"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
)

const everyPart = `create domain d as int constraint positive check (value > 0);
	create table t (id int primary key, v d not null, w int); create index i on t (v); create policy p on t using (true);
	create trigger g before update on t for each row execute function suppress_redundant_updates_trigger();
	create table tree (n int) partition by list (n); create table leaf partition of tree default; create index whole on tree (n)`

// forgetfulPrograms returns a directory whose pg_dump omits indexes, keys, triggers and policies.
func (s *objectScene) forgetfulPrograms(t *testing.T) string {
	dir := t.TempDir()
	script := fmt.Sprintf("#!/bin/sh\nexec '%s/pg_dump' \"$@\" --section=pre-data --section=data\n", s.bin)
	succeed(t, os.WriteFile(filepath.Join(dir, "pg_dump"), []byte(script), 0o755))
	succeed(t, os.Symlink(filepath.Join(s.bin, "pg_restore"), filepath.Join(dir, "pg_restore")))
	return dir
}

func wantLack(t *testing.T, err error, objects string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), "that the history lists: "+objects) {
		t.Errorf("the error is %v, want a lack of %s", err, objects)
	}
}

func TestIncompleteDumpRollsBack_Slow(t *testing.T) {
	const omitted = "constraint t_pkey of table public.t, index public.i, index public.whole, policy p of table public.t, trigger g of table public.t"
	s := newObjectScene(t, everyPart, "create database gone template "+recording.Database)
	s.options.Bin = s.forgetfulPrograms(t)
	s.options.SkipConflicts = true
	ctx := t.Context()
	accident := s.Commit("drop table t, tree; drop domain d")
	p := s.plan(t, accident)

	t.Run("tables", func(t *testing.T) {
		_, err := s.execute(t, p, (*apply.Program).Rehearse)
		wantLack(t, err, omitted)
		_, err = s.apply(t, p)
		wantLack(t, err, omitted)

		conn, err := pgconn.Connect(ctx, s.Primary.URI(recording.Database))
		succeed(t, err)
		defer conn.Close(ctx)
		program, err := p.Prepare(ctx, conn)
		succeed(t, err)
		var script strings.Builder
		succeed(t, program.WriteScript(&script))
		_, err = s.Primary.Psql(ctx, recording.Database, script.String(), nil)
		wantLack(t, err, omitted)
		if s.value(t, "select to_regclass('t') is null") != "t" {
			t.Fatal("the table was committed")
		}
	})

	t.Run("other omissions", func(t *testing.T) {
		then, err := objects.Read(ctx, p.Outline.Catalogs(), p.Outline.Set.First().Start, p.DatabaseOID)
		succeed(t, err)
		const damage = `alter table t drop w, alter v drop not null; alter domain d drop constraint positive;
			drop index whole; create index whole on only tree (n);`
		_, err = s.Primary.SQL(ctx, "gone", damage+inventory.OfDatabase(then).Check(inventory.NoFailures))
		wantLack(t, err, "NOT NULL of column v of table public.t, column w of table public.t, constraint positive of type public.d, "+
			"the validity of index public.whole")
	})

	t.Run("database", func(t *testing.T) {
		const tick = "select pg_logical_emit_message(true, 'test', '')"
		before := s.Commit(tick).Position
		s.Primary.MustSQL(t, recording.Database, "drop database gone")
		now := s.Commit(tick).Position
		source := &rowchange.Source{Pages: s.Pages, Clone: s.Clone}
		var drop rowchange.Selection
		_, err := s.Pages.Writes(ctx, now, before.LSN, func(c pageapi.CommitWrites) error {
			if slices.ContainsFunc(c.Files, func(f pageapi.FileWrites) bool { return f.File.DB == 0 }) { // a shared catalog
				drop.XIDs = append(drop.XIDs, c.XID)
			}
			return nil
		})
		succeed(t, err)
		set, err := source.Select(ctx, drop)
		succeed(t, err)
		outline, err := plan.NewOutline(ctx, source, now, set)
		succeed(t, err)
		config, err := pgconn.ParseConfig(s.Primary.URI(recording.Database))
		succeed(t, err)
		rebuild := func(bin string) error {
			planned, err := plan.ReadRebuild(ctx, outline, plan.Options{Bin: bin})
			succeed(t, err)
			b, err := apply.NewRebuild(planned, p.Options)
			succeed(t, err)
			_, err = b.Apply(ctx, config)
			return err
		}
		wantLack(t, rebuild(s.options.Bin), omitted)
		if left := s.value(t, "select count(*) from pg_database where oid >= 16384"); left != "0" {
			t.Fatalf("%s databases remain", left)
		}
		succeed(t, rebuild(s.bin))
	})
}
