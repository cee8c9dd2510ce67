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
	create table tree (n int) partition by list (n); create table leaf partition of tree default; create index whole on tree (n);
	alter table leaf alter n set not null; create table base (n int default 1); create table heir () inherits (base)`

// forgetfulPrograms returns a directory whose pg_dump omits indexes, keys, triggers and policies.
func forgetfulPrograms(t *testing.T, bin string) string {
	dir := t.TempDir()
	script := fmt.Sprintf("#!/bin/sh\nexec '%s/pg_dump' \"$@\" --section=pre-data --section=data\n", bin)
	succeed(t, os.WriteFile(filepath.Join(dir, "pg_dump"), []byte(script), 0o755))
	succeed(t, os.Symlink(filepath.Join(bin, "pg_restore"), filepath.Join(dir, "pg_restore")))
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
	s.options.Bin = forgetfulPrograms(t, s.bin)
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
			alter table t alter id type bigint, disable trigger g; drop index i; create unique index i on t (v);
			drop policy p on t; create policy p on t as restrictive using (true); alter table heir no inherit base;
			alter table leaf alter n drop not null; alter table base alter n drop default; drop index whole; create index whole on only tree (n);`
		_, err = s.Primary.SQL(ctx, "gone", damage+inventory.OfDatabase(then).Check(inventory.None, inventory.None))
		wantLack(t, err, strings.Join([]string{
			"NOT NULL of column n of table public.leaf", "NOT NULL of column v of table public.t", "column w of table public.t",
			"constraint positive of type public.d", "the default of column n of table public.base", "the kind of policy p of table public.t",
			"the parent of table public.heir", "the state of trigger g of table public.t", "the type of column id of table public.t",
			"the uniqueness of index public.i", "the validity of index public.whole",
		}, ", "))
	})

	t.Run("extension", func(t *testing.T) {
		s := *s
		s.options.Bin = s.bin
		s.run(t, objectCase{
			name: "member", setup: "create extension tcn; create table t (); create table own (); alter extension tcn add table own",
			accident: "drop extension tcn", refusal: "table member.own", reports: "its extension does not create it",
		})
	})

	t.Run("beside a temporary table", func(t *testing.T) {
		xids := s.Primary.MustSQL(t, recording.Database, "create domain lost as int; create temp table first ()",
			"create temp table second (); drop domain lost; select txid_current()::text::xid")
		var accident recording.Commit
		_, err := fmt.Sscan(xids[0][0], &accident.XID)
		succeed(t, err)
		if !s.plan(t, accident).Outline.Objects.Restores() {
			t.Error("the domain is not found")
		}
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
