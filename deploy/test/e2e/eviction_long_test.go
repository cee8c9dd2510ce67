//go:build long

package e2e

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// The twin of a branch is its source, which runs the same statements on plain files. A standby clone replays those.
func TestEvictionKeepsAnswers(t *testing.T) {
	binary := buildVariant(t, constantEviction)
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(int(major)), func(t *testing.T) {
			s := newEvictionScene(t, binary, int(major))
			standby := s.addStandby()
			for _, statement := range evictionScript(t, "writes") {
				if difference := s.step(statement); difference != "" {
					t.Fatal(difference)
				}
			}
			s.step(evictNow)
			s.awaitCheckpoint(standby)
			standby.evictAll()
			for _, query := range evictionScript(t, "reads") {
				want := answerOf(t, s.twin, query)
				for _, server := range []evictingServer{s.branch, standby} {
					if got := answerOf(t, server.conn, query); got != want {
						t.Errorf("%s\n%s returns %s, but the twin %s", query, server.dir, got, want)
					}
				}
			}
			s.branch.wantEvictions()
			standby.wantEvictions()
			for range 2 { // a page that differs may be reported only after later checkpoints
				s.step(evictNow)
				s.awaitCheckpoint(standby)
				standby.evictAll()
			}
			s.branch.wantNoMismatch()
			standby.wantNoMismatch()
		})
	}
}

// The negative control: with the nodes' pages alone, a sequence and each cursor must return wrong rows.
func TestEvictionNeedsDifferences(t *testing.T) {
	s := newEvictionScene(t, buildVariant(t, withoutDifferences), pgtest.DefaultMajor)
	undetected := []string{"select nextval('tickets')", "fetch before_insert", "fetch before_delete", "fetch before_update"}
	for _, statement := range evictionScript(t, "writes") {
		if difference := s.step(statement); difference != "" {
			t.Log(difference)
			undetected = slices.DeleteFunc(undetected, func(s string) bool { return s == statement })
		}
		if len(undetected) == 0 {
			return
		}
	}
	t.Errorf("these statements do not detect the fault: %q", undetected)
}

// TestBranchStaysWithinItsDisk writes twice a branch's limit, and samples the use of its file system.
func TestBranchStaysWithinItsDisk(t *testing.T) {
	const limit = 256 << 20
	n, twin := newNode(t, "--segment-blocks", "1024"), newPrimary(t)
	attach(t, n, twin)
	_, disk := newExt4(t, 8*limit)
	home := superviseIn(t, n, disk+"/clones")
	endpoint := newEndpointIn(t, n, home, everpage, "--branch-disk", fmt.Sprint(limit>>20, "MB"))
	t.Cleanup(func() { logMounts(t, home) })
	peak := highWater(t, disk)
	branch := endpoint.branch(n, "create", "dev")
	for _, sql := range []string{
		wideTable("wide", 2*limit/pg.BlockSize, 50),
		"update wide set version = 1 where id % 50 = 0",
		"select pg_relation_size('wide')",
		"select sum(hashtext(wide::text)) from wide",
	} {
		want(t, branch, sql, mustQuery(t, twin.URI("postgres"), sql))
	}
	t.Logf("the branch took at most %s of %s", pg.PrettySize(peak()), pg.PrettySize(int64(limit)))
	if peak() > limit {
		t.Error("the branch has exceeded --branch-disk")
	}
}

// evictNow is the line of a script after which all pages come from the nodes.
const evictNow = `\evict`

// evictionScript returns the statements of a file that has one in each line.
func evictionScript(t *testing.T, name string) (statements []string) {
	for line := range strings.Lines(textOfFile(t, "testdata/eviction/"+name+".sql")) {
		line = strings.TrimRight(line, ";\n")
		if line != "" && !strings.HasPrefix(line, "--") {
			statements = append(statements, line)
		}
	}
	return statements
}

// answerOf returns the command tags and rows of statements, which must succeed.
func answerOf(t *testing.T, conn *pgconn.PgConn, sql string) (answer string) {
	t.Helper()
	results, err := conn.Exec(withPatience(t), sql).ReadAll()
	if err != nil {
		t.Fatalf("%s at %s: %v", sql, conn.Conn().RemoteAddr(), err)
	}
	for _, r := range results {
		answer += fmt.Sprintf("%s %s", r.CommandTag, r.Rows)
	}
	return answer
}

type evictionScene struct {
	t       *testing.T
	primary *pgtest.Server
	twin    *pgconn.PgConn
	home    cloneHome
	bin     string
	branch  evictingServer
}

func newEvictionScene(t *testing.T, binary string, major int) *evictionScene {
	config := pgtest.Config{Major: major, Settings: primarySettings(map[string]string{"max_wal_size": "64MB", "min_wal_size": "32MB", "autovacuum": "off"})}
	if major%2 == 0 {
		config.InitdbArgs = []string{"--data-checksums"}
	}
	bin := binOf(t, major)
	s := &evictionScene{t: t, primary: pgtest.New(t, config), bin: bin}
	s.primary.MustSQL(t, "postgres", evictionScript(t, "schema")...)
	n := newNode(t).WithBinary(binary)
	attach(t, n, s.primary)
	s.primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, n, s.primary)
	s.twin = connectTo(t, s.primary.URI("postgres"))

	s.home = newCloneHome(t, n)
	endpoint := newEndpointIn(t, n, s.home, binary, "--branch-disk", "1GB", "--pg-bin", bin)
	t.Cleanup(func() { logMounts(t, s.home) })
	conn := connectTo(t, endpoint.branch(n, "create", "dev"))
	s.branch = evictingServer{t: t, conn: conn, dir: filepath.Join(s.home.Dir, endpoint.writers()[0])}
	return s
}

func (s *evictionScene) addStandby() evictingServer {
	made := s.home.create(s.t, "small", "--standby", "--disk", "1GB", "--pg-bin", s.bin, "--primary", s.primary.ConnString("postgres"))
	return evictingServer{t: s.t, conn: connectTo(s.t, made.URI), dir: filepath.Join(s.home.Dir, "small")}
}

// step runs a line of a script on the branch and on its twin, and describes a difference.
func (s *evictionScene) step(statement string) (difference string) {
	if statement == evictNow {
		answerOf(s.t, s.twin, "checkpoint")
		s.branch.evictAll()
		return ""
	}
	want, got := answerOf(s.t, s.twin, statement), answerOf(s.t, s.branch.conn, statement)
	if got != want {
		return fmt.Sprintf("%s: the branch returns %s, but its twin %s", statement, got, want)
	}
	return ""
}

func (s *evictionScene) awaitCheckpoint(standby evictingServer) {
	query := fmt.Sprintf("select pg_last_wal_replay_lsn() >= '%s'", flushed(s.t, s.primary))
	eventually(s.t, "the standby catches up", func() (bool, string) { return standby.value(query) == "t", query })
}

// evictingServer is a session on a clone whose binary has constantEviction.
type evictingServer struct {
	t    *testing.T
	conn *pgconn.PgConn
	dir  string
}

func (e evictingServer) value(query string) string {
	result := e.conn.ExecParams(withPatience(e.t), query, nil, nil, nil, nil).Read()
	noError(e.t, result.Err)
	return string(result.Rows[0][0])
}

// logged counts the mount's log lines of a kind whose base has reached an LSN, and their pages.
func (e evictingServer) logged(kind string, from pg.LSN) (lines, pages int) {
	for line := range strings.Lines(textOfFile(e.t, filepath.Join(e.dir, "mount.log"))) {
		var base uint64
		var n int
		if _, err := fmt.Sscanf(line, kind+" %d %d", &base, &n); err == nil && pg.LSN(base) >= from {
			lines++
			pages += n
		}
	}
	return lines, pages
}

// evictAll removes what was written so far from the shared buffers, the overlay and the kernel's cache.
func (e evictingServer) evictAll() {
	answerOf(e.t, e.conn, "select displace_buffers()")
	answerOf(e.t, e.conn, "checkpoint")
	redo := parseLSN(e.t, e.value("select redo_lsn from pg_control_checkpoint()"))
	e.dropKernelCache()
	before, _ := e.logged("swept", redo)
	eventually(e.t, "a whole eviction follows the checkpoint", func() (bool, string) {
		sweeps, _ := e.logged("swept", redo)
		return sweeps >= before+2, fmt.Sprint("the redo pointer is ", uint64(redo))
	})
	e.dropKernelCache()
}

func (e evictingServer) dropKernelCache() {
	database := e.value("select oid from pg_database where datname = current_database()")
	dir := filepath.Join(e.dir, "mount", "base", database)
	entries, err := os.ReadDir(dir)
	noError(e.t, err)
	for _, entry := range entries {
		f, err := os.Open(filepath.Join(dir, entry.Name()))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		noError(e.t, err)
		noError(e.t, unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT))
		noError(e.t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		noError(e.t, f.Close())
	}
}

func (e evictingServer) wantEvictions() {
	const least = 500
	_, evicted := e.logged("swept", 0)
	_, rebuilt := e.logged("rebuilt", 0)
	e.t.Logf("%s: %d pages were evicted, and %d read again", filepath.Base(e.dir), evicted, rebuilt)
	if min(evicted, rebuilt) < least {
		e.t.Errorf("fewer than %d pages prove nothing", least)
	}
}

func (e evictingServer) wantNoMismatch() {
	meta, err := os.OpenRoot(filepath.Join(e.dir, "data", ".everpage"))
	noError(e.t, err)
	defer meta.Close()
	if pages, err := meta.ReadFile("mismatches.json"); !errors.Is(err, fs.ErrNotExist) {
		e.t.Errorf("%s: pages differ from the nodes': %s (%v)", filepath.Base(e.dir), pages, err)
	}
}
