package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"everpage/wal/pg"
)

// TestCrashedTransaction: a server that is killed in a transaction keeps index pages whose WAL was never written. They
// are not mismatches, but the same pages in a relation that exists are.
func TestCrashedTransaction(t *testing.T) {
	t.Parallel()
	must := func(errs ...error) {
		if t.Helper(); errors.Join(errs...) != nil {
			t.Fatal(errors.Join(errs...))
		}
	}
	s := newPrimary(t, map[string]string{"wal_writer_delay": "10s", "bgwriter_lru_maxpages": "0", "autovacuum": "off"})
	n := newNode(t)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table kept (id serial primary key, v text)", "insert into kept (v) values ('a')",
		"create function flush_wal(int) returns bool immutable language plpgsql as 'begin return pg_switch_wal() is null; end'")
	live := s.MustSQL(t, "postgres", `select pg_relation_filepath(oid) from pg_class where relname in
		('kept', 'kept_pkey', 'kept_id_seq', 'pg_toast_' || 'kept'::regclass::oid || '_index', 'pg_class', 'pg_database')`)

	const walWriter = "from pg_stat_activity where backend_type = 'walwriter'"
	must(s.WaitTrue(t.Context(), "select exists (select "+walWriter+" and wait_event = 'WalWriterMain')"))
	pid, err := strconv.Atoi(s.MustSQL(t, "postgres", "select pid "+walWriter)[0][0])
	must(err)
	must(syscall.Kill(pid, syscall.SIGSTOP))
	conn, err := s.Conn(t.Context(), "postgres")
	must(err)
	defer conn.Close(t.Context())
	// The WAL has the creation of the first index, but not its metapage. It has nothing of the new table's two indexes.
	_, err = conn.Exec(t.Context(), "begin; create index on kept (id) where flush_wal(id); create table lost (id int primary key, v text)")
	must(err, s.Kill9(t.Context()), s.StartAgain(t.Context()))
	r := compareStopped(t, n, s)
	for kind, want := range map[string]uint64{"files": 2, "pages": 1} {
		if got := r.Final.Tolerated[kind+" of a transaction that a crash ended before its WAL was written"]; got != want {
			t.Errorf("%d %s are left of the transaction, want %d: %v", got, kind, want, r.Final.Tolerated)
		}
	}

	for _, row := range live {
		path := filepath.Join(s.DataDir(), row[0])
		content, err := os.ReadFile(path)
		must(err)
		must(os.WriteFile(path, append(content, content[:pg.BlockSize]...), 0o600))
	}
	r, err = n.CompareStopped(t.Context(), s.DataDir())
	if must(err); r.Mismatches != 6 {
		t.Errorf("6 relations have an additional page, but the mismatches are %+v", r.Found)
	}
}
