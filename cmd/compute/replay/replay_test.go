package replay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal"
	"everpage/wal/pg"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// site is a primary with a tablespace, an archive and a backup, all in dir.
type site struct {
	*testing.T
	*pgtest.Server
	dir string
}

func newSite(t *testing.T, major int) site {
	dir := t.TempDir()
	p := site{t, pgtest.New(t, pgtest.Config{Major: major, InitdbArgs: []string{"--wal-segsize=1"},
		Settings: pgtest.Merge(pgtest.IdempotentArchiveSettings(dir+"/archive"), map[string]string{"autovacuum": "off"})}), dir}
	p.ok(p.MakeDir(dir+"/archive"), p.MakeDir(dir+"/space"), p.MakeDir(dir+"/space2"))
	p.sql("create tablespace s location '"+dir+"/space'", "create table t (i int) tablespace s",
		"alter system set archive_cleanup_command = 'rm -r "+dir+"/archive'", "alter system set recovery_target = immediate",
		"alter system set recovery_target_action = promote", "alter system set work_mem = '7MB'")
	p.ok(p.Basebackup(t.Context(), dir+"/backup"))
	p.sql("alter system reset all")
	return p
}

func (p site) ok(errs ...error) {
	if p.Helper(); errors.Join(errs...) != nil {
		p.Fatal(errors.Join(errs...))
	}
}

func (p site) sql(statements ...string) [][]string { return p.MustSQL(p.T, "postgres", statements...) }

func (p site) sh(script string) string {
	out, err := exec.Command("sh", "-ec", "cd "+p.dir+"; "+script).CombinedOutput()
	if err != nil {
		p.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// commit runs a statement, and archives its segment.
func (p site) commit(statement string) (segment string) {
	segment = p.sql(statement, "select pg_walfile_name(pg_switch_wal())")[0][0]
	p.ok(p.WaitTrue(p.Context(), "select pg_stat_file('"+p.dir+"/archive/"+segment+"', true)::text is not null"))
	return segment
}

// insert adds 1000 rows, and archives their segment.
func (p site) insert() (segment string) {
	return p.commit("insert into t select generate_series(1, 1000)")
}

func (p site) bin() string { return must(pgtest.Fetch(p.Context(), p.Major())) }

func (p site) prepare(o Options) (*Standby, error) {
	o.Dir = filepath.Join(p.dir, cmp.Or(o.Dir, "work"))
	o.Backup = filepath.Join(p.dir, cmp.Or(o.Backup, "backup"))
	o.RestoreCommand = "cd " + p.dir + "; " + cmp.Or(o.RestoreCommand, "ln archive/%f %p")
	o.Bin = cmp.Or(o.Bin, p.bin())
	s, err := Prepare(p.Context(), o)
	if err == nil {
		p.Cleanup(func() { p.ok(s.Close()) })
	}
	return s, err
}

func (p site) start(o Options) (*Standby, error) {
	s, err := p.prepare(o)
	if err != nil {
		return nil, err
	}
	if err := s.Start(p.Context()); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (p site) query(s *Standby, sql string) string {
	return must(pgtest.Query(p.Context(), s.Conninfo()+" dbname=postgres", sql))
}

// expect checks the outcome of a whole replay. rows is -1 if it must not start.
func (p site) expect(o Options, rows int, message string) {
	p.Helper()
	got := "-1"
	s, err := p.start(o)
	if err == nil {
		err = s.Replay(p.Context(), nil)
		got = p.query(s, fmt.Sprintf("select count(*) from t where pg_last_wal_replay_lsn() = '%s'", s.Position().LSN))
		p.ok(s.Close())
	}
	if got != fmt.Sprint(rows) || !strings.Contains(fmt.Sprint(err), cmp.Or(message, "<nil>")) || exists(p.dir, "work") {
		p.Errorf("got %s rows and %v; want %d rows and %q, and no work directory", got, err, rows, message)
	}
}

func (p site) failOver() {
	p.ok(p.Stop(p.Context(), pgtest.Immediate), p.MakeStandby(), p.StartAgain(p.Context()))
	p.sql("select pg_promote()")
}

func TestReplay(t *testing.T) { testReplay(t, 0) }

func TestReplayOtherMajors_Slow(t *testing.T) {
	for _, major := range []int{14, 17, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testReplay(t, major) })
	}
}

// testReplay passes all that needs a restart. The user's files must not change, nor the WAL that clients get.
func testReplay(t *testing.T, major int) {
	p := newSite(t, major)
	p.sql("create tablespace s2 location '"+p.dir+"/space2'", "alter table t set tablespace s2", "alter system set max_connections = 123")
	patched := p.insert()
	p.sql("insert into t values (0)")
	p.failOver()
	p.failOver() // in the same segment
	p.insert()
	p.ok(p.Stop(t.Context(), pgtest.Fast))
	p.sh("mv backup/pg_wal wal; ln -s $PWD/wal backup/pg_wal; echo 'include missing' >backup/postgresql.conf; rmdir backup/pg_notify")
	const files = "find archive backup* space* wal -printf '%p %T@ %u %m\n'"
	before := p.sh(files)

	s := must(p.start(Options{Dir: "it's, " + strings.Repeat("long", 30)}))
	if got := p.query(s, "select count(*) || pg_read_file('postgresql.auto.conf') from t"); got[0] != '0' || !strings.Contains(got, "7MB") {
		t.Errorf("at the start: %s", got)
	}
	p.query(s, "select pg_create_physical_replication_slot('node', true)")
	p.ok(s.Replay(t.Context(), nil))
	if got := p.query(s, "select (count(*), current_setting('work_mem'), pg_is_in_recovery()) from t, pg_replication_slots"); got != "(2001,4MB,t)" {
		t.Errorf("at the end: %s", got)
	}
	if !bytes.Equal(must(s.feed.pgWAL.ReadFile(patched)), must(os.ReadFile(p.dir+"/archive/"+patched))) {
		t.Error("clients get patched WAL")
	}
	if p.ok(s.Close()); p.sh(files) != before {
		t.Error("the user's files have changed")
	}
}

func TestEnds(t *testing.T) {
	p := newSite(t, 0)
	p.insert()
	mark := p.sql("insert into t values (0)", "select pg_current_wal_insert_lsn(), to_json(now()) #>> '{}'")[0]
	middle, last := p.insert(), p.insert()
	after := func(segment, command string) Options {
		return Options{RestoreCommand: "cp archive/%f %p && if [ %f = " + segment + " ]; then " + command + "; fi"}
	}
	const overwrite = "echo 1234 | dd of=%p bs=1 conv=notrunc status=none seek="
	p.expect(Options{To: Target{LSN: must(pg.ParseLSN(mark[0])) + 1}}, 1001, "")
	p.expect(Options{To: Target{Time: must(time.Parse(time.RFC3339, mark[1]))}}, 1001, "")
	p.expect(Options{To: Target{LSN: 1 << 40}}, 3001, "before target")
	p.expect(after(middle, "exit 1"), 1000, "has a hole")
	p.expect(after(last, overwrite+"9000"), 2001, "is damaged")
	p.expect(after(last, "truncate -s 9000 %p"), 2001, "is damaged")
	const unfinished = "truncate -s 8K %p; truncate -s 1M %p"
	p.expect(after(last, unfinished), 2001, "")
	p.expect(after(middle, unfinished), 1001, "has a hole")
	p.expect(after(last, overwrite+"9000; truncate -s 16K %p; truncate -s 1M %p"), 2001, "is damaged")
	p.sh("cp archive/" + last + " archive/000000010000000900000000")
	p.expect(Options{RestoreCommand: "ln " + p.dir + "/archive/%f %p"}, 3001, "has a hole")
	p.sh("printf '1 0/F00000\\n2 0/F00100\\n' >archive/00000003.history")
	p.expect(Options{}, 3001, "00000002.history is missing")
	p.expect(after(last, overwrite+"24"), 2001, "is from a different database system")
	p.expect(Options{RestoreCommand: "[ %f != " + last + " ] || touch expired; [ ! -e expired ] && cp archive/%f %p"}, 2001, "credentials")
	p.expect(Options{RestoreCommand: "echo denied %f %p; exit 3"}, -1, "denied")
	p.expect(Options{RestoreCommand: "cp wrong/%f %p"}, -1, "could not read the archive")
	p.expect(Options{To: Target{LSN: 8}}, -1, "earlier backup")
	p.expect(Options{To: Target{Time: time.Unix(1, 0)}}, -1, "earlier backup")
	p.sh("mv archive/" + middle + " backup/pg_wal; mv archive/" + last + " archive/" + last + ".partial; echo 1 0/100028 >archive/00000002.history")
	p.sh("rm archive/*3.history; truncate -s 100001 archive/*.partial")
	p.expect(Options{}, 3001, "")
	p.expect(Options{Timeline: 2}, -1, "does not descend")
	p.expect(Options{Follow: true, Progress: func(at Progress) {
		if at.Phase == Waiting {
			p.sh("echo 1 " + mark[0] + " >archive/00000003.history")
		}
	}}, 3001, "again to follow timeline 3")
}

func TestBackups_Slow(t *testing.T) {
	p := newSite(t, 0)
	for _, method := range []string{"none", "gzip", "lz4", "zstd"} {
		p.ok(p.Basebackup(t.Context(), p.dir+"/"+method, "-Ft", "-Z", method))
	}
	standby := must(p.Standby(t.Context(), "s", pgtest.Config{}))
	p.ok(standby.Basebackup(t.Context(), p.dir+"/standby"), standby.Close())
	last := p.insert()
	p.sh(`cp -a backup.tablespaces barman; cp -a backup barman/data; rm -r barman/data/pg_tblspc/* barman/data/pg_wal barman/data/*.conf
		echo status=DONE >barman/backup.info`)
	for _, backup := range []string{"none", "gzip", "lz4", "zstd", "standby", "barman", "barman/data"} {
		p.expect(Options{Backup: backup}, 1000, "")
	}
	for damage, message := range map[string]string{"rm $f": "no such file", ": >$f": "0 bytes", "echo x 1<>$f": "checksum mismatch",
		"chown 0:0 $f; ln -s $f a.conf": "may not read"} {
		p.sh("rm -rf damaged; cp -a backup damaged; cd damaged; f=base/1/1259; " + damage)
		p.expect(Options{Backup: "damaged"}, -1, message)
	}
	p.sh("cp none/backup_manifest barman/data")
	p.expect(Options{Backup: "barman"}, 1000, "") // a stale manifest
	p.sh(`rm none/[0-9]*; truncate -s -4 gzip/base.tar.gz; rm standby/backup_label; echo 'INCREMENTAL FROM LSN: 0/1' >>barman/data/backup_label
		ln -sfn $PWD/space backup/pg_tblspc/*; ln -s ` + p.DataDir() + " primary")
	for backup, message := range map[string]string{"none": "missing from the backup", "gzip": "unexpected EOF", "standby": "backup_label is missing",
		"barman": "pg_combinebackup", "backup": "running server", "primary": "is running", "archive": "pg_control is missing", ".": "contain each other"} {
		p.expect(Options{Backup: backup}, -1, message)
	}
	p.expect(Options{Dir: "archive"}, -1, "not empty")
	plain := must(inspect(p.dir+"/backup", false))
	repository := &Repository{
		SystemID: plain.control.SystemID, Major: plain.control.Major, LastSegment: last, Backups: []Outline{plain.outline()},
		Choose: func(usable []Outline) (Outline, error) { return usable[0], nil },
	}
	repository.Restore = func(_ context.Context, _ Outline, data, _ string) error {
		p.sh("cp -a backup/. " + data)
		return nil
	}
	p.expect(Options{Repository: repository}, -1, "missing from the backup")
	repository.Backups[0].Size = 1 << 60
	p.expect(Options{Repository: repository}, -1, "not enough disk space")

	p.sql("alter system set wal_level = minimal", "alter system set max_wal_senders = 0", "alter system set archive_mode = off")
	p.ok(p.Stop(t.Context(), pgtest.Fast))
	p.expect(Options{}, -1, "after the backup ended")
	p.expect(Options{Backup: "primary"}, 1000, "")
	p.ok(p.StartAgain(t.Context()))
	p.sh("cp -n primary/pg_wal/0* archive || true")
	p.expect(Options{Backup: "lz4"}, 1000, "minimal")
}

func TestOverflowAndNoDatabase_Slow(t *testing.T) {
	p := newSite(t, 19)
	conn := must(p.Conn(t.Context(), "postgres"))
	defer conn.Close(t.Context())
	p.sql(`create role "a ""b' c" superuser login`)
	must(conn.Exec(t.Context(), "begin;"+strings.Repeat("savepoint s; insert into t values (0);", 70)))
	p.ok(p.Basebackup(t.Context(), p.dir+"/overflowed"))
	p.insert()
	p.expect(Options{Backup: "overflowed"}, -1, "subtransactions")
	must(conn.Exec(t.Context(), "update pg_database set datcollate = 'missing'; update pg_authid set rolname = 'x' where oid = 10; commit"))
	must(conn.Exec(t.Context(), "checkpoint"))
	p.ok(p.Stop(t.Context(), pgtest.Fast))
	p.ok(must(p.start(Options{Backup: "overflowed"})).Replay(t.Context(), nil))
}

func TestFollowThroughFailover_Slow(t *testing.T) {
	p := newSite(t, 0)
	p.insert()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := must(p.start(Options{Follow: true, Progress: func(at Progress) {
		if at.Phase == Waiting && at.Timeline == 1 {
			p.sql("insert into t values (0)")
			p.failOver()
			p.insert()
		} else if at.Phase == Waiting {
			cancel()
		}
	}}))
	if err := s.Replay(ctx, nil); !errors.Is(err, context.Canceled) || p.query(s, "select count(*) from t") != "2001" {
		t.Fatal(err, s.Position())
	}
}

func TestKilled_Slow(t *testing.T) {
	if dir := os.Getenv("REPLAY_SITE"); dir != "" {
		s := must(Prepare(t.Context(), Options{Dir: dir + "/work", Backup: dir + "/backup", Bin: must(pgtest.Fetch(t.Context(), pgtest.DefaultMajor))}))
		if err := s.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		t.Fatal(syscall.Kill(os.Getpid(), syscall.SIGKILL))
	}
	p := newSite(t, 0)
	p.insert()
	p.sh("REPLAY_SITE=" + p.dir + " " + must(os.Executable()) + " -test.run=TestKilled || test -d work/copy/data")
	p.expect(Options{}, 1000, "") // a surviving server would hold the lock
}

func TestProbes(t *testing.T) {
	list := probes(wal.Segment{Timeline: 1, Number: 100}, farProbes)
	if len(list) > 60 || list[nearProbes-1].Number != 100+nearProbes || list[len(list)-1].Number < 100+100_000 {
		t.Errorf("the probes are not what Probed says: %v", list)
	}
}

func TestPatchSkipsPageHeaders(t *testing.T) {
	raw := append(make([]byte, 30), "/x\x00"...)
	for start, want := range map[pg.LSN]pg.LSN{64: 94, 8192 - 8: 8192 + 24 + 22, 1<<20 - 24: 1<<20 + 40 + 6} {
		original := patch{}
		if (&feed{size: 1 << 20}).diffInPlace(&wal.Record{Start: start, Raw: raw, Main: raw[26:]}, original, patch{}); original[want] != '/' {
			t.Errorf("record at %s: got %v, want the location at %s", start, original, want)
		}
	}
}
