package undo_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/undo"
	"everpage/deploy/recording"
	"everpage/wal/pg"
)

// A later change of the same row blocks the whole undo. A merge keeps that change, and reverts the cascade too.
func TestRecordedUndo(t *testing.T) {
	r := recording.New(t, `create table parent (id int primary key, a text, b text);
		create table child (id int primary key references parent on delete cascade);
		insert into parent select generate_series(1, 3), 'a', 'b'; insert into child select id from parent`)
	accident := r.Commit("update parent set a = 'wrong'; delete from parent where id = 3; insert into parent values (4)")
	later := r.Commit("update parent set b = 'later' where id = 1")
	contents := func() string {
		return fmt.Sprint(r.Primary.MustSQL(t, recording.Database, "select * from parent p left join child c on c.id = p.id order by 1"))
	}
	ctx := t.Context()
	in, err := undo.Read(ctx, &rowchange.Source{Pages: r.Pages, Clone: r.Clone}, later.Position, []pg.TransactionID{accident.XID}, nil, func(int64) {})
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	for _, c := range []struct {
		merge     bool
		conflicts int64
		want      string
	}{
		{false, 1, contents()},
		{true, 0, "[[1 a later 1] [2 a b 2] [3 a b 3]]"},
	} {
		conn, err := pgconn.Connect(ctx, r.Primary.URI(recording.Database))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(ctx)
		program, err := in.Prepare(ctx, conn, undo.Options{Merge: c.merge, Wait: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		report, err := program.Apply(ctx, conn)
		if err != nil {
			t.Fatal(err)
		}
		defer report.Close()
		if got := contents(); got != c.want || report.ConflictCount != c.conflicts {
			t.Errorf("merge %t: %d conflicts and the rows %s, want %d and %s", c.merge, report.ConflictCount, got, c.conflicts, c.want)
		}
	}
}
