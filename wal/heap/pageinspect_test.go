package heap_test

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// The table has every alignment, nulls in two bytes of the bitmap, a dropped and an added column, and each form of
// varlena in p (pglz) and l (the default method). Its tuples are frozen, updated, deleted, locked and rolled back.
var workload = []string{
	"create extension pageinspect",
	`create table t (id int primary key, b bool, s text, big int8, small int2, gone text, n name, f float8,
		p text compression pglz, l text)`,
	`create function noise(n int) returns text language sql
		as 'select string_agg(md5(i::text), '''') from generate_series(1, n) i'`,
	`insert into t select i, nullif(i % 3, 0) = 1, repeat('s', i * 9), nullif(i % 4, 0), i, 'gone', 'n' || i, nullif(i % 5, 0), v, v
		from generate_series(0, 23) i, lateral (select (array[null, '', noise(10), repeat('ab', 3000), noise(300),
			repeat(noise(20), 2000)])[i % 6 + 1] v) x`,
	"delete from t where id = 1", "update t set small = -1 where id = 2", "vacuum freeze t",
	"alter table t drop column gone", "alter table t add column added int default 7",
	"insert into t (id, added) values (100, null), (101, 8)",
	"delete from t where id = 3", "update t set small = -2 where id in (4, 19)", "update t set id = 105 where id = 5",
	"select from t where id = 6 for update", "select from t where id = 7 for key share",
	"begin", "select from t where id = 8 for share", "savepoint s", "select from t where id = 8 for update", "commit",
	"begin", "delete from t where id = 9", "insert into t (id) values (102)", "rollback",
}

func TestAgainstPageinspect(t *testing.T) {
	// Of the servers that the tests fetch, only the default one is known to have LZ4.
	for major, method := range map[pg.Major]string{pgtest.DefaultMajor: "lz4", pg.MajorLast: "pglz"} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			settings := map[string]string{"autovacuum": "off", "default_toast_compression": method}
			s := pgtest.New(t, pgtest.Config{Major: int(major), Dir: t.TempDir(), Settings: settings})
			s.MustSQL(t, "postgres", workload...)
			// Copy the pages before any query sets more hint bits.
			s.MustSQL(t, "postgres", `create table pages as select b, get_raw_page('t', b) page
				from generate_series(0, pg_relation_size('t') / 8192 - 1) b`, "checkpoint")
			var columns []heap.Column
			for _, r := range s.MustSQL(t, "postgres", "select attlen, attalign from pg_attribute where attrelid = 't'::regclass and attnum > 0 order by attnum") {
				columns = append(columns, heap.Column{Length: number(t, r[0]), Align: heap.Alignment(r[1][0])})
			}
			var pages []pg.Page
			for _, r := range s.MustSQL(t, "postgres", "select encode(page, 'hex') from pages order by b") {
				pages = append(pages, unhex(t, r[0]))
			}
			t.Run("tuples", func(t *testing.T) { compareTuples(t, s, pages, columns) })
			t.Run("rows", func(t *testing.T) { compareRows(t, s, pages, columns, method) })
		})
	}
}

// compareTuples compares the header and the stored values of each tuple with pageinspect's.
func compareTuples(t *testing.T, s *pgtest.Server, pages []pg.Page, columns []heap.Column) {
	items := s.MustSQL(t, "postgres", `select b, lp, lp_flags, concat_ws(' ', t_xmin, t_xmax, t_field3, t_ctid, t_infomask2, t_infomask, t_hoff,
			(select string_agg(coalesce(encode(a, 'hex'), 'NULL'), ',' order by n) from unnest(t_attrs) with ordinality u(a, n)))
		from pages, heap_page_item_attrs(page, 't') order by b, lp`)
	kinds := map[string]bool{}
	for _, r := range items {
		kinds[r[2]] = true
		tuple, err := heap.TupleAt(pages[number(t, r[0])], pg.OffsetNumber(number(t, r[1])))
		if normal := r[2] == "1"; normal != (err == nil) {
			t.Fatalf("(%s,%s) has lp_flags %s; TupleAt: %v", r[0], r[1], r[2], err)
		} else if !normal {
			continue
		}
		var values []string
		for _, v := range deform(t, tuple, columns) {
			if v == nil {
				values = append(values, "NULL")
			} else {
				values = append(values, hex.EncodeToString(v))
			}
		}
		got := fmt.Sprintf("%d %d %d %s %d %d %d %s", tuple.Xmin(), tuple.Xmax(), tuple.Field3(), tuple.Ctid(),
			tuple.Infomask2(), tuple.Infomask(), tuple.Hoff(), strings.Join(values, ","))
		if got != r[3] {
			t.Errorf("(%s,%s):\n got %s\nwant %s", r[0], r[1], got, r[3])
		}
	}
	if len(kinds) < 2 || len(pages) < 2 {
		t.Errorf("the workload left %d pages with line pointers of kinds %v", len(pages), kinds)
	}
}

// compareRows compares the visible tuples and their detoasted values with the result of a query.
func compareRows(t *testing.T, s *pgtest.Server, pages []pg.Page, columns []heap.Column, method string) {
	clog, err := os.ReadFile(filepath.Join(s.DataDir(), "pg_xact", "0000"))
	if err != nil {
		t.Fatal(err)
	}
	committed := func(xid pg.TransactionID) (bool, error) { return heap.StatusOf(clog, xid) == heap.Committed, nil }
	fetched := 0
	fetch := func(p heap.ToastPointer) ([]byte, error) {
		fetched++
		table := s.MustSQL(t, "postgres", fmt.Sprintf("select %d::regclass", p.Table))[0][0]
		return unhex(t, s.MustSQL(t, "postgres", fmt.Sprintf(
			"select encode(string_agg(chunk_data, '' order by chunk_seq), 'hex') from %s where chunk_id = %d", table, p.Value))[0][0]), nil
	}
	got := map[string][]string{}
	for block, page := range pages {
		for i := range page.ItemCount() {
			at := heap.TID{Block: pg.BlockNumber(block), Item: pg.OffsetNumber(i + 1)}
			tuple, err := heap.TupleAt(page, at.Item)
			if err != nil {
				continue
			}
			inserted, _ := tuple.Inserted(committed)
			if deleted, err := tuple.Deleted(committed); err != nil {
				t.Fatalf("%s: %v", at, err)
			} else if !inserted || deleted {
				continue
			}
			values := deform(t, tuple, columns)
			row := []string{fmt.Sprint(binary.LittleEndian.Uint32(values[0]))}
			for _, v := range [][]byte{values[2], values[8], values[9]} {
				if v == nil {
					v = []byte("NULL")
				} else if v, err = heap.Detoast(v, fetch); err != nil {
					t.Fatalf("%s: %v", at, err)
				}
				row = append(row, string(v))
			}
			got[at.String()] = row
		}
	}
	want := map[string][]string{}
	for _, r := range s.MustSQL(t, "postgres", "select ctid, id, coalesce(s, 'NULL'), coalesce(p, 'NULL'), coalesce(l, 'NULL') from t") {
		want[r[0]] = r[1:]
		if !slices.Equal(got[r[0]], r[1:]) {
			t.Errorf("%s: got %.40q, want %.40q", r[0], got[r[0]], r[1:])
		}
	}
	if len(got) != len(want) {
		t.Errorf("visible tuples: got %v, want %v", slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)))
	}
	methods := s.MustSQL(t, "postgres", "select max(pg_column_compression(p)), max(pg_column_compression(l)) from t")[0]
	if fetched == 0 || !slices.Equal(methods, []string{"pglz", method}) {
		t.Errorf("the workload left %d external values and compression by %q", fetched, methods)
	}
}

func deform(t *testing.T, tuple heap.Tuple, columns []heap.Column) [][]byte {
	t.Helper()
	values := make([][]byte, len(columns))
	if err := tuple.Deform(columns, values); err != nil {
		t.Fatal(err)
	}
	return values
}

func number(t *testing.T, s string) int {
	t.Helper()
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func unhex(t *testing.T, s string) []byte {
	t.Helper()
	b, err := hex.DecodeString(s)
	if err != nil {
		t.Fatal(err)
	}
	return b
}
