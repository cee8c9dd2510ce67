//go:build long

package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/restoretest"
	"everpage/deploy/test/workload"
	"everpage/wal/pg"
)

// backupCase describes a primary that no node has seen, and how it is backed up.
type backupCase struct {
	tool   backupTool
	config pgtest.Config
	kind   string // of accident

	fromStandby bool
	incremental bool
	tablespaces bool // one from before the backup, and one from after it
	debian      bool // the configuration is outside the data directory
	failover    bool // between the backup and the accident
}

func TestBackupToolsAreImported(t *testing.T) {
	standard := pgtest.Config{Major: pgtest.DefaultMajor, InitdbArgs: []string{"--data-checksums"}}
	testBackupCases(t, map[string]backupCase{
		"pgbackrest":         {tool: pgBackRestTool{}, config: standard, kind: "delete", incremental: true, tablespaces: true, debian: true},
		"pgbackrest-standby": {tool: pgBackRestTool{}, config: standard, kind: "drop_table", fromStandby: true, failover: true},
		"barman":             {tool: barmanTool{"barman", "postgres"}, config: standard, kind: "update", tablespaces: true, debian: true},
		"barman-rsync": {tool: barmanTool{"postgres", "local-rsync"}, config: standard, kind: "truncate",
			incremental: true, tablespaces: true, failover: true},
		"barman-cloud-files":  {tool: &barmanCloudTool{compression: "--gzip"}, config: standard, kind: "delete", tablespaces: true, failover: true},
		"barman-cloud-bucket": {tool: &barmanCloudTool{compression: "--bzip2", remote: true}, config: standard, kind: "update", failover: true},
	})
}

func TestBackupsOfEachMajor(t *testing.T) {
	tool := basebackupTool{}
	server := func(major int, release string) pgtest.Config {
		return pgtest.Config{Major: major, Release: release, InitdbArgs: []string{"--wal-segsize=1"}}
	}
	testBackupCases(t, map[string]backupCase{
		"14": {tool: tool, config: server(14, ""), kind: "delete", fromStandby: true, tablespaces: true, failover: true},
		"15": {tool: tool, config: server(15, ""), kind: "job", debian: true},
		"16": {tool: tool, config: server(16, ""), kind: "drop_column", fromStandby: true},
		"17": {tool: tool, config: server(17, "17.10"), kind: "migration", incremental: true, failover: true},
		"18": {tool: basebackupTool{tar: true}, config: server(18, "18.4"), kind: "counter", tablespaces: true, debian: true},
		"19": {tool: tool, config: server(19, ""), kind: "delete", tablespaces: true, failover: true},
	})
}

// testBackupCases follows the manual. A twin database decides about the undo, and stock recoveries about the history.
func testBackupCases(t *testing.T, cases map[string]backupCase) {
	seed := randtest.Seed(t)
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newBackupFixture(t, c, seed)
			f.makeHistory()
			f.importBackup()
			f.undoAccident()
			f.attachPrimary()
			f.compareClones()
		})
	}
}

// backupFixture runs a backupCase. Stock recoveries use a cold copy and a second archive, which no tool touches.
type backupFixture struct {
	*accidentRound
	backupCase
	home    string
	standby *pgtest.Server

	backupStart pg.LSN // precedes the last backup
	backupEnd   string // a time after it, if the tool needs one
	archived    pg.LSN // follows the last commit in the archive
	imported    struct {
		Oldest pg.LSN `json:"oldest_lsn"`
		Newest pg.LSN `json:"newest_lsn"`
		End    string
	}
}

func newBackupFixture(t *testing.T, c backupCase, seed uint64) *backupFixture {
	f := &backupFixture{accidentRound: &accidentRound{T: t}, backupCase: c, home: t.TempDir()}
	config := c.config
	config.Settings = primarySettings(map[string]string{
		"archive_mode":            "on",
		"archive_command":         fmt.Sprintf("cp --sparse=always %%p %s/%%f && %s", f.path("stock-wal"), c.tool.archiveCommand(f)),
		"archive_cleanup_command": "echo %r >>" + f.path("repo/cleaned"), // must not run in the import
		"wal_keep_size":           "1GB",
		"max_connections":         "120", // a standby needs at least as many
		"log_connections":         "on",
		"autovacuum":              "off",
		"checkpoint_timeout":      "1h",
	})
	if c.incremental && config.Major >= 17 {
		config.Settings["summarize_wal"] = "on"
	}
	var outside map[string]string
	if c.debian {
		outside = map[string]string{"config_file": "postgresql.conf", "hba_file": "pg_hba.conf", "ident_file": "pg_ident.conf"}
	}
	for setting, name := range outside {
		config.Args = append(config.Args, "-c", setting+"="+f.path(name))
	}
	primary, err := pgtest.Init(t.Context(), config)
	noError(t, err)
	pgtest.CloseWith(t, primary)
	for _, dir := range []string{"", "stock-wal", "spaces/fast", "spaces/late"} {
		noError(t, primary.MakeDir(f.path(dir)))
	}
	noError(t, primary.CopyCold(f.path("stock-base")))
	for _, name := range outside {
		noError(t, os.Rename(filepath.Join(primary.DataDir(), name), f.path(name)))
	}
	noError(t, primary.StartAgain(t.Context()))
	f.accidentScene = newAccidentScene(t, c.config, newNode(t), primary)
	c.tool.configure(f)

	f.accidentRound = f.newRound(t, "shop")
	f.random = rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(t.Name())))))
	f.createSchema()
	primary.MustSQL(t, "postgres", "create database bench")
	primary.MustSQL(t, "bench", `create table pgbench_accounts (aid int primary key, abalance int, filler char(84));
insert into pgbench_accounts select generate_series(0, 5000), 0, ''; create table pgbench_history (delta int);
create table pgbench_tellers as select 0 tbalance; create table pgbench_branches as select 0 bbalance`)
	f.addTablespace("fast", "pgbench_accounts")
	return f
}

func (f *backupFixture) path(name string) string { return filepath.Join(f.home, name) }

func (f *backupFixture) value(query string) string {
	return f.primary.MustSQL(f, "postgres", query)[0][0]
}

func (f *backupFixture) addTablespace(name, table string) {
	if f.tablespaces {
		f.primary.MustSQL(f, "bench", fmt.Sprintf("create tablespace %s location '%s'", name, f.path("spaces/"+name)),
			fmt.Sprintf("alter table %s set tablespace %s", table, name))
	}
}

// logSequences writes the exact values of all sequences to the WAL. Otherwise they are higher after a failover than in
// the twin, and higher in a recovery from the cold copy than in a later backup.
const logSequences = "select setval(format('%I.%I', schemaname, sequencename), last_value) from pg_sequences"

func (f *backupFixture) workBeforeBackup() {
	f.work(8)
	f.both(logSequences)
	f.backupStart = position(f.T, f.primary)
}

// underLoad calls fn while a client commits transactions that keep pgbench's invariant.
func (f *backupFixture) underLoad(fn func()) {
	const transaction = `select pg_sleep(0.02); insert into pgbench_history values (1);
update pgbench_accounts set abalance = abalance + 1 where aid = (select (random() * 5000)::int);
update pgbench_tellers set tbalance = tbalance + 1; update pgbench_branches set bbalance = bbalance + 1`
	conn := connectTo(f.T, f.primary.ConnString("bench"))
	running, stop := context.WithCancel(f.Context())
	var client sync.WaitGroup
	defer client.Wait()
	defer stop()
	client.Go(func() {
		for running.Err() == nil {
			if _, err := conn.Exec(f.Context(), transaction).ReadAll(); err != nil {
				f.Error(err)
				return
			}
		}
	})
	fn()
}

// switchWAL ends the current segment, waits until it is archived, and returns its name.
func (f *backupFixture) switchWAL() string {
	f.archived = position(f.T, f.primary)
	name := f.value("select pg_walfile_name(pg_switch_wal() - 1)")
	eventually(f.T, name+" archived", func() (bool, string) {
		last := f.value("select last_archived_wal from pg_stat_archiver")
		return len(last) >= len(name) && last >= name, last
	})
	return name
}

// makeHistory takes the backup, and commits the accident among good work. Only the archive retains the accident, and
// the last work is not archived.
func (f *backupFixture) makeHistory() {
	f.noDeletes = f.kind == "job" // they would look like the job's
	f.workBeforeBackup()
	if f.fromStandby || f.failover {
		f.standby = newStandby(f.T, f.primary, "standby", pgtest.Config{Release: f.config.Release})
	}
	f.underLoad(func() {
		f.tool.backUp(f)
		f.work(8)
	})
	if f.failover {
		f.switchWAL()
		f.work(4) // only the new timeline's first segment will have this
		f.both(logSequences)
		noError(f.T, f.standby.WaitReplayed(f.Context(), position(f.T, f.primary).String()))
		noError(f.T, f.primary.Stop(f.Context(), pgtest.Immediate))
		f.primary = f.standby
		f.value("select pg_promote()")
		f.app = connectTo(f.T, f.primary.ConnString(f.database))
	} else if f.fromStandby {
		noError(f.T, f.standby.Stop(f.Context(), pgtest.Fast))
	}
	f.primary.MustSQL(f, "postgres", "alter system set wal_keep_size = 0", "select pg_reload_conf()")
	f.underLoad(func() {
		f.addTablespace("late", "pgbench_history")
		f.from = position(f.T, f.primary)
		accidentKinds[f.kind](f.accidentRound)
		segment := f.switchWAL()
		f.work(12)
		eventually(f.T, "the accident's segment removed", func() (bool, string) {
			f.primary.MustSQL(f, "postgres", "checkpoint")
			return f.value("select count(*) from pg_ls_waldir() where name = '"+segment+"'") == "0", segment
		})
	})
	f.switchWAL()
	f.work(8)
}

// fingerprint describes every file of the repository and of the primary's tablespaces.
func (f *backupFixture) fingerprint() []string {
	f.mustShell(fmt.Sprintf(`find %[1]s/repo %[1]s/spaces -printf '%%p %%M %%u %%l\n' -type f -printf '%%p %%T@\n' -exec sha256sum {} + >%[1]s/files`, f.home))
	return strings.Split(textOfFile(f.T, f.path("files")), "\n")
}

// logged counts a text in the primary's log.
func (f *backupFixture) logged(text string) int {
	return strings.Count(textOfFile(f.T, f.primary.LogFile()), text)
}

func (f *backupFixture) importBackup() {
	command := f.tool.prepareImport(f)
	f.primary.MustSQL(f, "postgres", "checkpoint") // the tablespaces' files do not change after this
	files, connections := f.fingerprint(), f.logged("connection received")
	noError(f.T, json.Unmarshal([]byte(f.mustShell(command+" -o json --work-dir "+f.path("work"))), &f.imported))
	if got := f.imported; got.End != "archive" || got.Oldest < f.backupStart || got.Oldest > f.from || got.Newest < f.archived {
		f.Errorf("imported %+v, want from between %s and %s to the archive's end after %s", got, f.backupStart, f.from, f.archived)
	}
	f.wantSame("the import changed the user's files", f.fingerprint(), files)
	if n := f.logged("connection received") - connections; n != 0 {
		f.Errorf("the primary received %d connections", n)
	}
	if left, _ := filepath.Glob(f.path("work/*")); len(left) > 0 {
		f.Errorf("the import left %q", left)
	}
}

func (f *backupFixture) undoAccident() {
	streams := f.logged("replication connection")
	_, next, _ := strings.Cut(f.mustShell(f.guide("everpage changes", "0/16B3740", f.imported.Oldest.String())), "\nNext")
	command := regexp.MustCompile(`everpage undo .*`).FindString(next)
	if command == "" { // of several candidates, the user knows the time
		command = f.suggestion(f.from, f.to)
	}
	if command == "" {
		f.Fatal("changes suggests no undo")
	}
	report := f.undo(command)
	if f.remedies != nil {
		// Without an attached server, an offer ends with a placeholder for the destination, which f.undo supplies.
		command = strings.TrimSuffix(f.printed(report, f.remedies...), " --into CONNINFO --apply")
		report = f.undo(command)
	}
	if report.Code != 0 && regexp.MustCompile("--trust-keys|deleted the row or changed its key").MatchString(report.Stdout+report.Stderr) {
		f.Log("work after the archive's end wrote a row that the undo needs; importing again")
		f.switchWAL()
		f.importBackup()
		report = f.undo(command)
	}
	if report.Code != 0 {
		f.Fatalf("exit code %d: %s", report.Code, report.Stderr)
	}
	f.compareWithTwin()
	if f.value("select count(*) from pg_replication_slots") != "0" || f.logged("replication connection") != streams {
		f.Error("the primary got a replication slot or connection")
	}
}

func (f *backupFixture) attachPrimary() {
	f.mustShell(f.guide("everpage attach", "postgresql://replicator:secret@db.example/postgres", f.primary.URI("postgres")))
	f.position()
	if start := waitState(f.T, f.node, "streaming", "").Consistent; parseLSN(f.T, start) > f.imported.Oldest {
		f.Fatalf("attach began a new history at %s", start)
	}
	f.switchWAL()
	compareStopped(f.T, f.node, f.primary)
}

// compareClones checks random LSNs before and after the accident. It comes last, because a stock recovery
// overwrites the primary's tablespaces.
func (f *backupFixture) compareClones() {
	h := restoretest.Of(f.node, f.home, f.path("stock-base"), f.path("stock-wal"))
	h.SetServer(f.config.Major, f.path("spaces/fast"), f.path("spaces/late"))
	h.From, h.To = f.imported.Oldest, f.imported.Newest
	h.Marks = []workload.Mark{{LSN: f.from.String()}, {LSN: h.To.String()}}
	lsns, err := h.Boundaries(f.random, 4)
	noError(f.T, err)
	// Most bytes are the padding of switched segments, so many of the LSNs are segment boundaries. One is enough.
	slices.SortStableFunc(lsns, func(a, b pg.LSN) int { return cmp.Compare(b%(1<<20), a%(1<<20)) })
	for i, lsn := range lsns[:3] {
		result, err := h.Check(f.Context(), lsn, restoretest.Checks{Clone: true, Stock: true, Amcheck: i == 1})
		noError(f.T, err)
		f.Log(result)
	}
}
