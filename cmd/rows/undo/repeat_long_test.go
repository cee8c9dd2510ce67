//go:build long

package undo_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

var repeatHistories = flag.Int("repeat-histories", 150, "number of histories in TestUndosOfRandomUndos")

// tableKinds are the definitions of table t. Its partitions are by column b.
var tableKinds = []string{
	"(id int primary key, a numeric, b int)",
	"(id int, a numeric, b int)",
	"(id int, a numeric, b int, g int generated always as (id + b) stored)",
	"(id int, a numeric, b int, primary key (id, b)) partition by list (b)",
	"(id int, a numeric, b int) partition by list (b)",
}

// repetition is one history of TestUndosOfRandomUndos.
type repetition struct {
	*testing.T
	server *recording.Recording
	random *rand.Rand
	script []string
	xids   []pg.TransactionID // of all transactions that wrote rows
	before []string           // the rows before each of them
}

// This covers what the model of package undomodel lacks: tables without a key, partitions, changed types, and undos of
// undos. It needs no identities, because it checks only two laws. An undo that is repeated at once changes nothing. An undo
// of all transactions since some position has conflicts, or restores the rows of that position.
func TestUndosOfRandomUndos(t *testing.T) {
	server, random := recording.New(t), randtest.New(t)
	restored := 0
	for range *repeatHistories {
		h := &repetition{T: t, server: server, random: random}
		h.createTable()
		h.write()
		for range 2 + random.IntN(5) {
			switch random.IntN(7) {
			case 0:
				h.commit("alter table t " + h.choose("alter a type numeric(5, 1)", "alter a type numeric(6, 2)", "add if not exists r int default 7"))
			case 1, 2, 3:
				h.undoTwice()
			default:
				h.write()
			}
		}
		from := random.IntN(len(h.xids))
		want := h.before[from]
		if h.undo(undoOptions{Merge: true}, h.xids[from:]) == 0 {
			h.expect(want)
			restored++
		}
	}
	t.Logf("%d of %d histories ended without conflicts", restored, *repeatHistories)
	if restored < *repeatHistories/2 {
		t.Error("those are too few")
	}
}

func (h *repetition) choose(list ...string) string { return list[h.random.IntN(len(list))] }

func (h *repetition) createTable() {
	sql := "drop table if exists t; create table t " + h.choose(tableKinds...)
	if strings.Contains(sql, "partition") {
		sql += "; create table t0 partition of t for values in (0); create table rest partition of t default"
	}
	h.commit(sql + "; insert into t values (0, 0, 0), (1, 0, 1), (2, 1, 0)")
}

func (h *repetition) rows() string {
	const query = "select string_agg(row(id, a::int, b)::text, ' ' order by id, a, b) from t"
	return h.server.Primary.MustSQL(h, recording.Database, query)[0][0]
}

func (h *repetition) commit(sql string) pg.TransactionID {
	xid := h.server.Commit("select pg_logical_emit_message(true, 'test', ''); " + sql).XID
	h.script = append(h.script, fmt.Sprintf("%d: %s => %s", xid, sql, h.rows()))
	return xid
}

func (h *repetition) write() {
	var sql string
	for range 1 + h.random.IntN(2) {
		id, value := h.random.IntN(3), h.random.IntN(2)
		sql += h.choose(
			fmt.Sprintf("delete from t where id <= %d;", id),
			fmt.Sprintf("delete from t where id = %d;", id),
			fmt.Sprintf("insert into t values (%d, %d, %d) on conflict do nothing;", id, value, h.random.IntN(2)),
			fmt.Sprintf("update t set a = %d where id >= %d;", value, id),
			fmt.Sprintf("update t set b = 1 - b where id = %d and (select count(*) from t where id = %[1]d) = 1;", id),
			fmt.Sprintf("truncate t; insert into t values (0, %d, 0), (1, 0, 1);", value),
		)
	}
	h.before = append(h.before, h.rows())
	h.xids = append(h.xids, h.commit(sql))
}

// undo returns the number of conflicts.
func (h *repetition) undo(o undoOptions, xids []pg.TransactionID) int64 {
	before := h.rows()
	report, text := tryUndo(h.T, h.server, o, xids...)
	if report == nil && strings.Contains(text, "came between them") { // this refusal counts as a conflict
		return 1
	}
	if report == nil {
		h.Fatal(text)
	}
	h.script = append(h.script, fmt.Sprintf("%d: undo %v, merge %t, where %q => %d conflicts, %s",
		report.UndoXID, xids, o.Merge, o.Where, report.ConflictCount, h.rows()))
	if report.UndoXID != 0 {
		h.before = append(h.before, before)
		h.xids = append(h.xids, report.UndoXID)
	}
	return report.ConflictCount
}

func (h *repetition) undoTwice() {
	certain := h.xids[h.random.IntN(len(h.xids))]
	xids := slices.DeleteFunc(slices.Clone(h.xids), func(xid pg.TransactionID) bool { return xid != certain && h.random.IntN(3) > 0 })
	o := undoOptions{Merge: h.random.IntN(2) == 0, SkipConflicts: true}
	if h.random.IntN(3) == 0 {
		o.Tables = []pgcatalog.RelName{{Relation: "t"}}
		o.Where = h.choose("id = 0", "id > 0")
	}
	h.undo(o, xids)
	want := h.rows()
	h.undo(o, xids)
	h.expect(want)
}

func (h *repetition) expect(want string) {
	if h.rows() != want {
		h.Errorf("want %s after\n%s", want, strings.Join(h.script, "\n"))
	}
}
