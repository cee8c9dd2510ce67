package replay

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestPlanFailsBeforeTheCopy_Slow(t *testing.T) {
	p := newSite(t, 0)
	p.sql("create database odd", "update pg_database set datcollate = 'xx_XX.UTF-8' where datname = 'odd'")
	p.ok(p.Basebackup(t.Context(), p.dir+"/plain"))
	for _, method := range []string{"stream", "fetch", "none"} {
		p.ok(p.Basebackup(t.Context(), p.dir+"/"+method, "-Ft", "-Z", "gzip", "-X", method))
	}
	p.insert()
	var notes []string
	note := func(text string) { notes = append(notes, text) }
	for _, backup := range []string{"plain", "stream", "fetch", "none"} {
		s := must(p.prepare(Options{Backup: backup, Note: note}))
		if plan := s.Plan(); plan.System.Major != pgtest.DefaultMajor || plan.System.SegmentSize != 1<<20 || plan.Backup.Size < 20<<20 {
			t.Errorf("%s: the plan is %+v", backup, plan)
		}
		if exists(s.work.path("")) {
			t.Errorf("%s: the plan has made a copy", backup)
		}
		p.ok(s.Close())
		for message, o := range map[string]Options{
			"check its path":   {RestoreCommand: "test -f %f && cp %f %p"},
			"denied":           {RestoreCommand: "echo denied %f %p; exit 3"},
			"no PostgreSQL":    {Bin: p.dir},
			"earlier backup":   {To: Target{LSN: 8}},
			"from the primary": {Primary: "host=" + p.dir},
		} {
			o.Backup = backup
			if _, err := p.prepare(o); !strings.Contains(fmt.Sprint(err), message) {
				t.Errorf("%s: got %v, want %q", backup, err, message)
			}
		}
	}
	if len(notes) != 1 || !strings.Contains(notes[0], `locale "xx_XX.UTF-8" of database "odd"`) {
		t.Errorf("only the directory shows its missing locale in the plan, but the notes are %q", notes)
	}
	p.expect(Options{Backup: "none", Note: note}, 1000, "")
	if len(notes) != 2 || notes[1] != notes[0] {
		t.Errorf("the notes after unpacking are %q", notes)
	}

	// Without an archive, the system is found in pg_wal.tar or else in pg_control.
	for _, backup := range []string{"stream", "fetch"} {
		s := must(Prepare(t.Context(), Options{Dir: p.dir + "/work", Backup: p.dir + "/" + backup, Bin: p.bin()}))
		p.ok(s.Start(t.Context()), s.Close())
	}
}

func TestRestoreCommands_Slow(t *testing.T) {
	p := newSite(t, 0)
	p.insert()
	p.expect(Options{RestoreCommand: "runuser -u postgres -- cp archive/%f %p"}, 1000, "")

	// A local archive is listed, so it need not be probed far ahead.
	p.expect(Options{RestoreCommand: "echo >>runs; cp " + p.dir + "/archive/%f %p"}, 1000, "")
	if runs := len(p.sh("cat runs")); runs > 25 {
		t.Errorf("the command ran %d times", runs)
	}

	// The primary's current segment is a recycled one, and so are the later files of its pg_wal.
	for range 8 {
		p.commit("create table waste as select generate_series(1, 15000); drop table waste")
	}
	p.sql("checkpoint", "select pg_switch_wal()", "checkpoint")
	p.insert()
	p.sql("insert into t values (0)")
	var notes string
	both := Options{RestoreCommand: "cp archive/%f %p 2>/dev/null || cp " + p.WALDir() + "/%f %p", Note: func(text string) { notes += text }}
	p.expect(both, 2001, "")
	if !strings.Contains(notes, "is unfinished") {
		t.Errorf("the notes are %q", notes)
	}
}

func TestCompressedPartialSegment_Slow(t *testing.T) {
	p := newSite(t, 0)
	received := p.dir + "/received"
	p.ok(os.Mkdir(received, 0o700))
	ctx, cancel := context.WithCancel(t.Context())
	receiver := exec.CommandContext(ctx, filepath.Join(p.bin(), "pg_receivewal"), "-d", p.URI("postgres"), "-D", received, "-Z", "5", "--synchronous")
	p.ok(receiver.Start())
	defer receiver.Wait()
	defer cancel()
	p.ok(p.WaitTrue(t.Context(), "select count(*) = 1 from pg_stat_replication where state = 'streaming'"))
	p.insert()
	p.sql("insert into t values (0)")
	p.ok(p.WaitTrue(t.Context(), "select flush_lsn >= pg_current_wal_insert_lsn() from pg_stat_replication"))
	p.expect(Options{RestoreCommand: "gunzip -c " + received + "/%f.gz > %p"}, 1001, "")
}

func TestPrimarySuppliesTheEnd_Slow(t *testing.T) {
	p := newSite(t, 0)
	p.sql("alter system set wal_keep_size = '1GB'", "select pg_reload_conf()")
	p.insert()
	p.sql("alter system set archive_command = 'true'", "select pg_reload_conf()")
	p.failOver() // the archive lacks the history file
	missing := p.sql("insert into t values (0)", "select pg_walfile_name(pg_switch_wal())")[0][0]
	p.sql("insert into t values (0)")
	with := Options{Primary: p.URI("postgres")}
	p.expect(Options{}, 1000, "")
	p.expect(with, 1002, "")

	s := must(p.start(with))
	p.sql("insert into t values (0)") // while the backup was being copied
	p.ok(s.Replay(t.Context(), nil))
	if got := p.query(s, "select count(*) from t"); got != "1003" || !s.EndIsCertain() {
		t.Errorf("got %s rows", got)
	}
	p.ok(s.Close())
	if slots := p.sql("select count(*) from pg_replication_slots")[0][0]; slots != "0" {
		t.Errorf("the primary has %s slots", slots)
	}

	p.sh("sed -i '1i host replication nobody 127.0.0.1/32 scram-sha-256' " + p.DataDir() + "/pg_hba.conf")
	p.ok(p.Reload(t.Context()))
	p.expect(Options{Primary: fmt.Sprintf("host=127.0.0.1 port=%d user=nobody password=wrong", p.Port())}, -1, "your PGPASSWORD")

	standby := must(p.Standby(t.Context(), "s", pgtest.Config{}))
	p.expect(Options{Primary: standby.URI("postgres")}, -1, "is a standby")
	p.ok(standby.Close())
	p.expect(Options{Primary: pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--no-sync"}}).URI("postgres")}, -1, "different database system")
	p.ok(os.Remove(filepath.Join(p.WALDir(), missing)))
	s = must(p.start(with))
	if err := s.Replay(t.Context(), nil); !strings.Contains(fmt.Sprint(err), "has a hole: WAL file "+missing) {
		t.Errorf("a segment that neither has: %v", err)
	}
}

func TestKeptCopy_Slow(t *testing.T) {
	p := newSite(t, 0)
	p.ok(p.Basebackup(t.Context(), p.dir+"/other"))
	var notes string
	// replay returns the end of the WAL, after it has checked the rows there.
	replay := func(o Options, kept bool, rows string) pg.LSN {
		t.Helper()
		notes = ""
		o.Note = func(text string) { notes += text }
		s := must(p.start(o))
		if got := p.query(s, "select pg_read_file('postgresql.auto.conf')"); !strings.Contains(got, "7MB") {
			t.Errorf("postgresql.auto.conf has %q", got)
		}
		p.ok(s.Replay(t.Context(), nil))
		if got := p.query(s, "select count(*) from t"); got != rows || s.Plan().Kept != kept {
			t.Errorf("got %s rows with the plan %+v, want %s", got, s.Plan(), rows)
		}
		p.ok(s.Keep(t.Context()), s.Close())
		return s.Position().LSN
	}
	s := must(p.start(Options{}))
	p.ok(s.Keep(t.Context()), s.Close())
	p.sql("create tablespace s2 location '"+p.dir+"/space2'", "alter table t set tablespace s2")
	p.insert()
	end := replay(Options{}, true, "1000") // nothing was replayed, so it can begin a history

	// A kept copy needs no WAL from before its restartpoint, and has what the primary sent.
	p.sql("checkpoint", "insert into t values (0)")
	end = replay(Options{Resume: end, Primary: p.URI("postgres")}, true, "1001")
	end = replay(Options{Resume: end}, true, "1001")
	p.failOver()
	p.insert()
	if _, err := p.prepare(Options{Resume: end, RestoreCommand: "exit 3 %f %p"}); err == nil {
		t.Error("a failing command is accepted")
	}
	end = replay(Options{Resume: end}, true, "2001")

	for why, o := range map[string]Options{
		"another backup":     {Resume: end, Backup: "other"},
		"another timeline":   {Resume: end, Timeline: 1},
		"end of the history": {Resume: end - 1},
		"end of the backup":  {},
	} {
		notes = ""
		o.Note = func(text string) { notes += text }
		s := must(p.prepare(o))
		if s.Plan().Kept || !strings.Contains(notes, why) {
			t.Errorf("%s: the plan is %+v, with the notes %q", why, s.Plan(), notes)
		}
		p.ok(s.Close())
	}

	// An interrupted removal leaves the mark, but not all of the files.
	p.sh("rm work/" + copyDir + "/data/base/1/1259")
	end = replay(Options{Resume: end}, false, "2001")
	p.expect(Options{Resume: end}, 2001, "") // and removes it
}

// snapshot copies a running server while all its processes are stopped.
func (p site) snapshot(s *pgtest.Server, name string) {
	p.sh(fmt.Sprintf(`kill -STOP %d; children=$(cat /proc/%[1]d/task/%[1]d/children); kill -STOP $children || true
		trap 'kill -CONT %[1]d $children || true' EXIT; cp -aL %s %s`, s.Pid(), s.DataDir(), name))
}

func TestSnapshots_Slow(t *testing.T) {
	for _, major := range []int{14, 15, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testSnapshots(t, major) })
	}
}

func testSnapshots(t *testing.T, major int) {
	p := newSite(t, major)
	p.sql("alter table t set tablespace pg_default", "drop tablespace s", "alter system set shared_buffers = '256kB'")
	p.ok(p.Restart(t.Context()))
	p.insert()
	p.sql("checkpoint")
	p.snapshot(p.Server, "early")
	// Many of these pages are written after the checkpoint, so the files are consistent only at the end of the WAL.
	p.sql("insert into t select generate_series(1, 30000)")
	p.snapshot(p.Server, "disk")
	p.insert()

	p.expect(Options{Backup: "disk"}, -1, ErrNoLabel.Error())
	s := must(p.start(Options{Backup: "disk", Snapshot: true}))
	if got := p.query(s, "select count(*) from t"); got != "31000" {
		t.Errorf("got %s rows at the start", got)
	}
	p.ok(s.Close())
	p.expect(Options{Backup: "disk", Snapshot: true}, 32000, "")

	p.failOver()
	p.snapshot(p.Server, "promoted")
	p.insert()
	p.expect(Options{Backup: "promoted", Snapshot: true}, 33000, "")
	p.expect(Options{Backup: "disk", Snapshot: true}, 33000, "")

	p.sh("rm disk/pg_wal/0*")
	p.expect(Options{Backup: "disk", Snapshot: true}, -1, "must include pg_wal")
	p.sh("cp early/pg_wal/0* disk/pg_wal")
	p.expect(Options{Backup: "disk", Snapshot: true}, -1, "not atomic")
}

func TestSnapshotOfAStandby_Slow(t *testing.T) {
	p := newSite(t, 0)
	p.sql("alter table t set tablespace pg_default", "drop tablespace s")
	standby := must(p.Standby(t.Context(), "s", pgtest.Config{}))
	defer standby.Close()
	p.insert()
	p.ok(standby.WaitReplayed(t.Context(), must(p.CurrentLSN(t.Context()))))
	standby.MustSQL(t, "postgres", "checkpoint")
	p.snapshot(standby, "disk")
	p.insert()
	p.expect(Options{Backup: "disk", Snapshot: true}, 2000, "")
}

func TestMistakenDirectories(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(dir+"/backup/main/latest", 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"base.tar", "backup/main/backup.info.copy", "backup/main/latest/backup.manifest"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, advice := range map[string]string{
		"base.tar": "specify the directory", ".": "--pgbackrest", "backup/main": "--pgbackrest", "backup/main/latest": "--pgbackrest",
	} {
		if _, err := locate(filepath.Join(dir, name)); !strings.Contains(fmt.Sprint(err), advice) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSplitArchives(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"data.tar.gz", "data_0001.tar.gz", "16384.tar.bz2", "16384_0002.tar.bz2", "backup.info"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	tars := listTars(dir)
	if err := checkParts(tars); len(tars) != 4 || !strings.Contains(fmt.Sprint(err), "before 16384_0002") {
		t.Errorf("%+v: %v", tars, err)
	}
	info := barmanBackup{"tablespaces": "[('a', 16384, '/a'), ('b', 16385, '/b')]"}
	if _, err := info.label(tars); !strings.Contains(fmt.Sprint(err), "tablespace 16385 is missing") {
		t.Error(err)
	}
}
