package ledger

import (
	"path/filepath"
	"slices"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestLostCommitsAreFound(t *testing.T) {
	ctx, s := t.Context(), pgtest.New(t, pgtest.Config{})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// Transaction 4 returns its row, and then fails at commit.
	table, err := pg.ParseRel(s.MustSQL(t, "postgres", CreateTable, SelectPath,
		"create table allowed (id int primary key)", "insert into allowed values (1), (2), (3)",
		"alter table acks add foreign key (id) references allowed initially deferred")[0][0])
	must(err)
	var l Ledger
	if err := Session(ctx, Dial(s.ConnString("postgres")), 0, l.Record(InsertWithLSNs)); l.Len() != 3 {
		t.Fatalf("recorded %v, want 3 commits; error: %v", l.Commits(), err)
	}
	acked := l.Commits()

	// Negative controls: one row is lost, one belongs to another transaction, and one is on the page but aborted.
	lost := []Commit{{ID: 9}, {ID: 1, Receipt: acked[1].Receipt}, {ID: 5}}
	conn, err := s.Conn(ctx, "postgres")
	must(err)
	defer conn.Close(ctx)
	if err := Insert(ctx, conn, &lost[2]); err == nil || lost[2].Receipt == "" {
		t.Fatalf("%+v did not fail at commit: %v", lost[2], err)
	}

	binary, err := nodetest.Build(ctx, t.TempDir())
	must(err)
	n := nodetest.New(t, nodetest.Config{Binary: binary, Data: filepath.Join(t.TempDir(), "node")})
	n.Must(t, "attach", s.URI("postgres"), "--wait", "--quiet")
	client, err := n.Client()
	must(err)
	defer client.Close()
	inPages, err := ReadPages(ctx, client, table, 0)
	must(err)
	onServer, err := Read(ctx, s.ConnString("postgres"), SelectRows)
	must(err)
	for name, rows := range map[string]Rows{"pages": inPages, "server": onServer} {
		if got := rows.Missing(slices.Concat(acked, lost)); !slices.Equal(got, lost) {
			t.Errorf("%s: missing %v, want %v", name, got, lost)
		}
	}

	last := acked[2]
	must(onServer.CheckAt(last.After, acked))
	if onServer.CheckAt(last.Before, acked) == nil {
		t.Error("CheckAt accepts a commit after the LSN")
	}
	delete(onServer, last.ID)
	must(onServer.CheckAt(last.Before, acked))
	if onServer.CheckAt(last.After, acked) == nil {
		t.Error("CheckAt accepts a lost commit")
	}
}
