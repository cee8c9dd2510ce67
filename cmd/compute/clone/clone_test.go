package clone

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/cmd/compute/postmaster"
	"everpage/cmd/compute/sortorder"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// says fails unless an error has all of the texts.
func says(t *testing.T, err error, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("%v: it lacks %q", err, text)
		}
	}
}

// What is missing on the machine is named, with the package that has it.
func TestMissingPrograms(t *testing.T) {
	const none = 99 // a major that no machine has
	_, err := FindServer(t.Context(), none, "")
	says(t, err, "PostgreSQL 99", "postgresql-99", "--pg-bin")
	_, err = FindServer(t.Context(), 15, t.TempDir())
	says(t, err, "has no PostgreSQL server")

	dir := t.TempDir()
	for _, file := range []string{"bin/postgres", "lib/plpgsql.so", "lib/pg_stat_statements.so"} {
		path := filepath.Join(dir, file)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte("#!/bin/sh\necho 'postgres (PostgreSQL) 16.4'\n"), 0o755)))
	}
	bin := filepath.Join(dir, "bin")
	_, err = FindServer(t.Context(), 15, bin)
	says(t, err, "has PostgreSQL 16", "requires 15")

	installed := func(library string) ([]string, error) {
		if library == "pg_cron" {
			return []string{"shop"}, nil
		}
		return nil, nil
	}
	// A library is left out that no database knows; one whose extension is installed has to be decided on.
	list := `pg_stat_statements, "$libdir/pg_cron", auth_delay`
	_, err = preload(list, bin, nil, installed, 15)
	says(t, err, "pg_cron", "shop", "postgresql-15-cron", "--without pg_cron")
	have, err := preload(list, bin, []string{"pg_cron"}, installed, 15)
	if err != nil || !slices.Equal(have, []string{"pg_stat_statements"}) {
		t.Errorf("%q, %v", have, err)
	}
}

func TestPortInUse(t *testing.T) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).Port
	_, err = listen(port)
	says(t, err, fmt.Sprintf("port %d is in use", port), "--port")
}

// What a power loss or a killed command leaves of a clone can be removed by its name.
func TestUnfinished(t *testing.T) {
	h := Home(t.TempDir())
	c := NewClient(h, "/nonexistent")
	for _, left := range [][]byte{nil, {}, make([]byte, 100)} {
		must(t, os.MkdirAll(h.data("a"), 0o700))
		if left != nil {
			must(t, os.WriteFile(h.spec("a"), left, 0o600))
		}
		_, err := h.Get("a")
		says(t, err, "not finished", "clone rm a")
		if err := c.Remove(t.Context(), "a"); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(h.dir("a")); err == nil {
			t.Error("it is still there")
		}
	}
	says(t, c.Remove(t.Context(), "a"), `clone "a" does not exist`)
}

// A clone that was written to and can't run just now, as its page server is away, is kept as long as one that runs.
func TestUnused(t *testing.T) {
	for _, c := range []struct {
		clone  Clone
		phase  Phase
		idle   time.Duration
		unused bool
	}{
		{Clone{kindFields: KindShared.fields()}, phaseFailed, time.Hour, false},
		{Clone{kindFields: KindShared.fields()}, phaseFailed, writtenFor + time.Minute, true},
		{Clone{kindFields: KindPrivate.fields()}, phaseFailed, time.Hour, true},
		{Clone{kindFields: KindPrivate.fields()}, phaseFailed, time.Minute, false},
	} {
		k := &keeper{home: Home(t.TempDir()), clone: &c.clone, phase: c.phase, used: time.Now().Add(-c.idle)}
		if got := k.unused(t.Context()); got != c.unused {
			t.Errorf("%+v, idle for %s: unused is %t", c.clone, c.idle, got)
		}
	}
}

func TestCloneOfARunningCommandIsKept(t *testing.T) {
	k := &keeper{home: Home(t.TempDir()), clone: &Clone{kindFields: KindPrivate.fields()}, used: time.Now().Add(-time.Hour)}
	lock, err := lockInUse(k.home, k.name)
	must(t, err)
	defer lock.Close()
	if k.unused(t.Context()) {
		t.Error("it has expired")
	}
}

// Servers have accounts of their own, which pass the directories above theirs whatever umask root has.
func TestDirectoriesOfServers(t *testing.T) {
	above := filepath.Join(t.TempDir(), "srv")
	h := Home(filepath.Join(above, "clones"))
	before := syscall.Umask(0o077)
	err := h.makeDirs("a", Account{UID: os.Geteuid(), GID: os.Getegid()})
	syscall.Umask(before)
	must(t, err)
	for dir, want := range map[string]fs.FileMode{above: 0o711, string(h): 0o711, h.dir("a"): 0o711, h.sockets("a"): 0o700, h.data("a"): 0o700} {
		if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %v, %v, want %v", dir, info.Mode(), err, want)
		}
	}
	if err := h.make(); err != nil {
		t.Error(err)
	}
	if err := h.makeDirs("a", Account{}); !errors.Is(err, errTaken) {
		t.Errorf("a name that is taken: %v", err)
	}
}

// Whoever hardens a server may forbid the first superuser to log in.
func TestSuperuser(t *testing.T) {
	first := pgcatalog.Role{Oid: 10, Name: "postgres", Superuser: true, CanLogin: true}
	other := pgcatalog.Role{Oid: 16384, Name: "dba", Superuser: true, CanLogin: true}
	closed := first
	closed.CanLogin = false
	for want, roles := range map[string][]pgcatalog.Role{"postgres": {other, first}, "dba": {closed, other, {Oid: 16385, Name: "app", CanLogin: true}}, "": {closed}} {
		if got := superuser(roles); got != want {
			t.Errorf("%+v: %q, want %q", roles, got, want)
		}
	}
}

// Indexes are found that go by a collation of another version, also where only a part of their values has it.
func TestUnsorted(t *testing.T) {
	for _, major := range []int{14, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			s := pgtest.New(t, pgtest.Config{Major: major, InitdbArgs: []string{"--locale=C"}})
			s.MustSQL(t, "postgres", "create collation odd (locale = 'C.utf8')", "create type span as range (subtype = text, collation = odd)", "create domain spans as span[]", "create type pair as (a int, b spans)",
				`create type plain as (a int, b text collate "C")`, "create table t (w text collate odd, s span, p pair, c plain, j jsonb, r int4range, u uuid)",
				"create index by_word on t(w)", "create index by_span on t using gist(s)", "create index by_pair on t(u, p)",
				"create index by_plain on t(c)", "create index by_json on t(j)", "create index by_range on t using gist(r)", "create index by_all on t(u)",
				"create index partial on t(u) where w < 'a'", "create index by_row on t(((u, w) < (u, 'a')))", "create index known on t(u) where w is null",
				"update pg_collation set collversion = 'older' where collname = 'odd'")
			conn, err := s.Conn(t.Context(), "postgres")
			must(t, err)
			defer conn.Close(t.Context())
			indexes, _, err := judgeIndexes(t.Context(), conn.PgConn(), pg.Major(major), sortorder.Record{})
			var names []string
			for _, x := range indexes {
				if x.verdict.Differs() {
					names = append(names, x.name)
				}
			}
			if err != nil || !slices.Equal(names, []string{"by_word", "by_span", "by_pair", "partial", "by_row"}) {
				t.Errorf("%q, %v", names, err)
			}
		})
	}
}

func TestSocketPaths(t *testing.T) {
	const open = `Num       RefCount Protocol Flags    Type St Inode Path
00000000f6854aee: 00000002 00000000 00010000 0001 01 3601073 /srv/my sockets/.s.PGSQL.5432
00000000f6854aef: 00000003 00000000 00000000 0001 03 3601074 /srv/my sockets/.s.PGSQL.5432
00000000e61e4bd5: 00000002 00000000 00010000 0001 01 3574367 @everpage/127.0.0.1:5430
00000000e61e4bd6: 00000002 00000000 00010000 0001 01 3574368 /run/other.sock
`
	if got := socketPaths(open); !slices.Equal(got, []string{"/run/other.sock", "/srv/my sockets/.s.PGSQL.5432"}) {
		t.Errorf("%q", got)
	}
}

// Of a mistake in a configuration file the server's last line only says that there is one.
func TestLastLines(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	must(t, os.WriteFile(log, []byte("x LOG:  invalid value for parameter \"TimeZone\": \"US/Old\"\nx FATAL:  configuration file \"/c\" contains errors\n"), 0o600))
	says(t, errors.New(postmaster.LastLines(log)), "/c", "US/Old")
}

// JSON has no names that are not UTF-8: a clone's description can't tell how to connect to such a database.
func TestDatabaseOfURI(t *testing.T) {
	for want, names := range map[string][]string{"shop": {"postgres", "shop"}, "postgres": {"caf\xe9", "postgres"}} {
		if got := (&Clone{Databases: names}).database(); got != want {
			t.Errorf("%q: %q, want %q", names, got, want)
		}
	}
}
