package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// Every kind of copy has its source's settings or prints the difference. The long run covers the other major versions.
func TestCopiesPrintEveryDifference_Slow(t *testing.T) {
	t.Parallel()
	t.Run("15 with Debian's layout", func(t *testing.T) { checkDifferences(t, 15, true) })
	t.Run("19", func(t *testing.T) { checkDifferences(t, 19, false) })
}

// awkwardPrimary starts a server whose settings come from every kind of place. With outside, its postgresql.conf and
// pg_hba.conf are not in the data directory.
func awkwardPrimary(t *testing.T, major int, outside bool) *pgtest.Server {
	t.Helper()
	etc := filepath.Join(t.TempDir(), "etc")
	args := []string{"-c", "app.argument=given", "-c", "bytea_output=escape"}
	if outside {
		args = append(args, "-c", "config_file="+etc+"/postgresql.conf", "-c", "hba_file="+etc+"/pg_hba.conf")
	}
	s, err := pgtest.Init(t.Context(), pgtest.Config{Major: major, Dir: t.TempDir(), Args: args,
		HBA: []string{"host replication postgres 192.0.2.0/24 scram-sha-256"},
		Settings: primarySettings(map[string]string{
			"wal_level": "logical", "max_connections": "400", "max_replication_slots": "12", "wal_keep_size": "48MB", "archive_mode": "always", "archive_command": "true",
			"archive_cleanup_command": "true", "primary_slot_name": "former", "shared_preload_libraries": "pg_stat_statements,pg_prewarm,dblink",
			"quote_all_identifiers": "on", "checkpoint_timeout": "7min", "log_min_duration_statement": "9s",
		})})
	noError(t, err)
	pgtest.CloseWith(t, s)
	data := s.DataDir()
	for _, dir := range []string{etc, data + "/conf.d"} {
		noError(t, s.MakeDir(dir))
	}
	for path, content := range map[string]string{
		data + "/conf.d/memory.conf": "work_mem = '33MB'\n",
		data + "/planner.conf":       "random_page_cost = 1.25\n",
		data + "/local.include":      "extra_float_digits = 2\n",
		etc + "/app.conf":            "app.tenant = 'it''s\\nacme'\napp.hidden = 'server'\nintervalstyle = 'iso_8601'\ngin_fuzzy_search_limit = 7\n",
	} {
		noError(t, os.WriteFile(path, []byte(content), 0o644))
	}
	appendTo(t, data+"/postgresql.conf", fmt.Sprintf("include_dir '%[1]s/conf.d'\ninclude '%[1]s/planner.conf'\ninclude '%[1]s/local.include'\ninclude '%[2]s/app.conf'\n", data, etc))
	for _, name := range []string{"postgresql.conf", "pg_hba.conf"} {
		if !outside {
			break
		}
		noError(t, os.Rename(filepath.Join(data, name), filepath.Join(etc, name)))
	}
	noError(t, s.StartAgain(t.Context()))
	// The sessions of the node do not see the server's values of these.
	s.MustSQL(t, "postgres", "alter database postgres set app.hidden = 'database'", "alter database postgres set intervalstyle = 'sql_standard'",
		"create database shop", "alter role postgres password 'secret'")
	return s
}

// settingsAt returns the settings of a server by name, without those that the test itself gave on its command line
// unless all is set.
func settingsAt(t *testing.T, uri string, all bool) map[string]string {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), uri)
	noError(t, err)
	defer conn.Close(t.Context())
	rows, _ := conn.Query(t.Context(), `select lower(name), setting from pg_settings where $1 or source <> 'command line'
		union all select name, coalesce(current_setting(name, true), 'unset') from unnest('{app.tenant,app.hidden,app.argument,app.late}'::text[]) name`, all)
	settings := map[string]string{}
	var name, value string
	if _, err := pgx.ForEachRow(rows, []any{&name, &value}, func() error { settings[name] = value; return nil }); err != nil {
		t.Fatal(err)
	}
	return settings
}

// derivedSetting matches what nobody set, because the server computes it from its place, its state or its memory.
var derivedSetting = regexp.MustCompile(`^(data_directory|(config|hba|ident|hosts)_file|in_hot_standby|transaction_read_only|tcp_.*|` +
	`(wal|commit_timestamp|subtransaction|transaction)_buffers|shared_memory_size.*|num_os_semaphores|io_max_concurrency)$`)

// compareSettings fails for each difference that was not printed, and for each difference in a setting that changes answers.
func compareSettings(t *testing.T, source, copied map[string]string, printed string, alsoSame ...string) {
	t.Helper()
	same := append(alsoSame, "app.tenant", "app.hidden", "app.argument", "app.late", "bytea_output", "data_checksums", "extra_float_digits", "gin_fuzzy_search_limit",
		"intervalstyle", "max_connections", "quote_all_identifiers", "random_page_cost", "shared_preload_libraries", "wal_level", "work_mem")
	for _, name := range same {
		if copied[name] != source[name] || source[name] == "unset" || source[name] == "" {
			t.Errorf("%s is %q, and on the source %q", name, copied[name], source[name])
		}
	}
	for name, value := range copied {
		if value != source[name] && !derivedSetting.MatchString(name) && !regexp.MustCompile(`\b`+regexp.QuoteMeta(name)+`\b`).MatchString(printed) {
			t.Errorf("%s is %q, and on the source %q, but that was not printed", name, value, source[name])
		}
	}
	if t.Failed() {
		t.Log(printed)
	}
}

func openCopy(t *testing.T, major int, dir string) *pgtest.Server {
	t.Helper()
	return openServer(t, dir, pgtest.Config{Major: major, Dir: dir + ".server"})
}

// printedClone creates a clone, and returns what the command printed and how to connect.
func printedClone(t *testing.T, n *nodetest.Node, h cloneHome, name string, args ...string) (printed, uri string) {
	t.Helper()
	printed = n.Must(t, append([]string{"clone", "create", name, "--clones", h.Dir}, args...)...)
	for _, c := range h.list(t) {
		if c.Name == name {
			uri = c.URI
		}
	}
	return printed, uri
}

func checkDifferences(t *testing.T, major int, outside bool) {
	t.Parallel()
	s := awkwardPrimary(t, major, outside)
	bin := binOf(t, major)
	n := newNode(t)
	attach(t, n, s)
	// No commit lies between the change and the restore point, and no checkpoint between the change and the standbys.
	s.MustSQL(t, "postgres", "checkpoint", "select txid_current()", "alter system set work_mem = '34MB'", "set app.late = ''", "alter system set app.late = 'x'")
	s.MustSQL(t, "postgres", "select pg_reload_conf()")
	noError(t, s.WaitTrue(t.Context(), "select current_setting('work_mem') = '34MB'"))
	s.MustSQL(t, "postgres", "select pg_create_restore_point('good')")
	caughtUp(t, n, s)
	source := settingsAt(t, s.URI("shop"), true)
	h := newCloneHome(t, n)
	const manyLocks = "select count(pg_advisory_xact_lock(g)) from generate_series(1, 25000) g"
	const workers = "select count(*) from pg_stat_activity where backend_type like 'autoprewarm%'"
	want(t, s.URI("shop"), manyLocks, "25000")

	restore := func(t *testing.T, args ...string) (*pgtest.Server, map[string]string) {
		dir := filepath.Join(t.TempDir(), "copy")
		printed := n.Must(t, append([]string{"restore", dir}, args...)...)
		if conf, err := os.ReadFile(dir + "/postgresql.conf"); err != nil || regexp.MustCompile(`(?m)^include.*'/`).Match(conf) {
			t.Errorf("the copy includes files of the source: %v\n%s", err, conf)
		}
		c := openCopy(t, major, dir)
		copied := settingsAt(t, c.URI("shop"), false)
		compareSettings(t, source, copied, printed, "checkpoint_timeout", "max_replication_slots")
		return c, copied
	}
	t.Run("restore", func(t *testing.T) {
		c, _ := restore(t, "--name", "good")
		want(t, c.URI("shop"), manyLocks, "25000")
		want(t, c.URI("shop"), "select current_setting('max_worker_processes') || current_setting('archive_mode')", "0off")
		want(t, c.URI("shop"), workers, "0")
	})
	t.Run("standby", func(t *testing.T) {
		_, copied := restore(t, "--standby", "--primary", s.ConnString("postgres"))
		if got := copied["archive_mode"] + copied["archive_cleanup_command"] + copied["primary_slot_name"]; got != "on" {
			t.Errorf("the standby acts on the archive or on a slot: %q", got)
		}
	})
	t.Run("clone", func(t *testing.T) {
		for _, kind := range []string{"mount", "copy"} {
			printed, uri := printedClone(t, n, h, kind, "--"+kind, "--name", "good", "--pg-bin", bin)
			compareSettings(t, source, settingsAt(t, uri, true), printed)
			want(t, uri, manyLocks, "25000")
			want(t, uri, workers, "0")
			n.Must(t, "clone", "rm", kind, "--clones", h.Dir)
		}
	})
	t.Run("promoted clone", func(t *testing.T) {
		printed, uri := printedClone(t, n, h, "standby", "--standby", "--pg-bin", bin, "--primary", s.ConnString("postgres"))
		want(t, uri, "select pg_promote()::text", "true")
		compareSettings(t, source, settingsAt(t, uri, true), printed, "checkpoint_timeout", "max_replication_slots", "wal_keep_size")
		want(t, uri, "select slot_name::text from pg_create_logical_replication_slot('decoding', 'pgoutput')", "decoding")
		want(t, uri, "select auth_method from pg_hba_file_rules where database = '{replication}' and address = '192.0.2.0'", "scram-sha-256")
		want(t, uri, "select count(*) from pg_hba_file_rules where error is not null or type <> 'local' and auth_method = 'trust'", "0")
		if _, err := s.Client(t.Context(), "psql", "-X", uri+"&replication=true", "-c", "IDENTIFY_SYSTEM"); err != nil {
			t.Error(err)
		}
		n.Must(t, "clone", "rm", "standby", "--clones", h.Dir)
	})
	if major <= pgtest.DefaultMajor { // its pg_basebackup takes no newer server
		t.Run("pg_basebackup", func(t *testing.T) {
			from := fmt.Sprintf("host=127.0.0.1 port=%d user=postgres password=secret", h.serveSQL(t, n))
			clients := binOf(t, pgtest.DefaultMajor)
			for _, args := range [][]string{{"-d", from + " options='-c everpage.at=good'"}, {"-d", from, "-R"}} {
				dir := filepath.Join(t.TempDir(), "copy")
				printed, err := exec.CommandContext(t.Context(), clients+"/pg_basebackup", append(args, "-D", dir, "--no-sync")...).CombinedOutput()
				if err != nil {
					t.Fatalf("%v: %s", err, printed)
				}
				copied := settingsAt(t, openCopy(t, major, dir).URI("shop"), false)
				if slices.Contains(args, "-R") {
					delete(copied, "primary_conninfo") // pg_basebackup wrote it
				}
				compareSettings(t, source, copied, string(printed))
			}
		})
	}
	t.Run("in place", func(t *testing.T) {
		c, copied := restore(t, "--name", "good", "--in-place")
		for name, value := range copied {
			if value != source[name] && !derivedSetting.MatchString(name) {
				t.Errorf("%s is %q, and on the source %q", name, value, source[name])
			}
		}
		// Nothing else hides later edits of postgresql.conf.
		want(t, c.URI("shop"), "select string_agg(name, ' ' order by name) from pg_file_settings where sourcefile like '%auto.conf'", "app.late work_mem")
	})
}

// Neither a restored copy nor a clone that has the network drops the slot that the source's subscription uses.
func TestCopiesLeaveThePublisherAlone_Slow(t *testing.T) {
	t.Parallel()
	checkPublisherLeftAlone(t, pgtest.DefaultMajor)
}

func checkPublisherLeftAlone(t *testing.T, major int) {
	s := pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings(map[string]string{"wal_level": "logical"})})
	bin := binOf(t, major)
	s.MustSQL(t, "postgres", "create database shop", "create publication p for all tables", "select pg_create_logical_replication_slot('s', 'pgoutput')")
	s.MustSQL(t, "shop", fmt.Sprintf("create subscription s connection '%s' publication p with (create_slot = false, enabled = false)", s.URI("postgres")))
	n := newNode(t)
	attach(t, n, s)
	caughtUp(t, n, s)
	dir := filepath.Join(t.TempDir(), "copy")
	restored := n.Must(t, "restore", dir)
	c := openCopy(t, major, dir)
	cloned, cloneURI := printedClone(t, n, newCloneHome(t, n), "a", "--allow-network", "--pg-bin", bin)
	const slots = "select count(*) from pg_replication_slots where slot_name = 's'"
	for uri, printed := range map[string]string{c.URI("shop"): restored, cloneURI: cloned} {
		queryFails(t, uri, "drop subscription s", "subscriptions_are_disabled")
		want(t, s.URI("postgres"), slots, "1")
		if !strings.Contains(printed, "DROP SUBSCRIPTION") {
			t.Errorf("no word of it in:\n%s", printed)
		}
	}
	want(t, cloneURI, "alter subscription s set (slot_name = none); drop subscription s", "")
	want(t, cloneURI, "select count(*) from pg_subscription", "0")
	want(t, s.URI("postgres"), slots, "1")

	// The printed command tells the copy that it may.
	c.MustSQL(t, "postgres", regexp.MustCompile(`ALTER SYSTEM \w+ dynamic_library_path.*`).FindString(restored))
	noError(t, c.Restart(t.Context()))
	c.MustSQL(t, "shop", "drop subscription s")
	want(t, s.URI("postgres"), slots, "0")
}

// pg_checksums writes no WAL. A copy of each moment has checksums if the source had them then, and they are valid.
func TestCopiesFollowPgChecksums_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t)
	n := newNode(t)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 5000) i")
	for _, step := range []string{"enable", "disable"} {
		noError(t, s.Stop(t.Context(), pgtest.Fast))
		if _, err := s.Client(t.Context(), "pg_checksums", "--"+step, "--no-sync", "-D", s.DataDir()); err != nil {
			t.Fatal(err)
		}
		noError(t, s.StartAgain(t.Context()))
		s.MustSQL(t, "postgres", "update t set i = i + 1 where i % 7 = 0", "select pg_create_restore_point('"+step+"')")
		caughtUp(t, n, s)
		waitState(t, n, "streaming", "")
		dir := filepath.Join(t.TempDir(), step)
		n.Must(t, "restore", dir, "--name", step)
		if _, err := s.Client(t.Context(), "pg_checksums", "--check", "-D", dir); (err == nil) != (step == "enable") {
			t.Errorf("after --%s, pg_checksums --check of the copy: %v", step, err)
		}
	}
	c := newCloneHome(t, n).create(t, "a", "--name", "enable")
	want(t, c.URI, "select current_setting('data_checksums') || count(*) from t", "on5000")
}

// A database whose locale this machine lacks blocks only itself.
func TestCopiesWithoutALocale_Slow(t *testing.T) {
	t.Parallel()
	checkWithoutALocale(t, pgtest.DefaultMajor)
}

func checkWithoutALocale(t *testing.T, major int) {
	s := pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings()})
	bin := binOf(t, major)
	s.MustSQL(t, "postgres", "create database archive", "create database shop")
	for _, database := range []string{"archive", "shop"} {
		s.MustSQL(t, database, "create table t (name text primary key)", "insert into t values ('a')")
	}
	n := newNode(t)
	attach(t, n, s)
	const broken = "update pg_database set datcollate = 'xx_XX.UTF-8' where datname in ('archive', 'template1', 'postgres')"
	waitReadable(t, n, parseLSN(t, s.MustSQL(t, "shop", broken, "select pg_current_wal_flush_lsn()")[0][0]))
	dir := filepath.Join(t.TempDir(), "copy")
	restored := n.Must(t, "restore", dir)
	cloned, uri := printedClone(t, n, newCloneHome(t, n), "a", "--pg-bin", bin)
	for _, printed := range []string{restored, cloned} {
		if !regexp.MustCompile(`database "archive" accepts no connections.*xx_XX.UTF-8`).MatchString(printed) || strings.Contains(printed, `database "shop"`) {
			t.Errorf("the notes are:\n%s", printed)
		}
	}
	want(t, uri+"&dbname=shop", "select name from t", "a")
	queryFails(t, uri+"&dbname=archive", "select 1", "locale")
}
