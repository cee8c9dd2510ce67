//go:build long

package e2e

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/clonetest"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

var mountFaultRounds = flag.Int("mount-fault-rounds", 6, "how often a mounted primary suffers each kind of fault")

// pagesPerFault is how many further pages of each table may arrive around one fault.
const pagesPerFault = 512

// arrivingPrimary is a mounted primary whose pages arrive only as the test allows. Clients update the table "hot", which
// is in a tablespace. They leave "cold" alone, so its size in the overlay shows what has arrived in the background.
type arrivingPrimary struct {
	mountSite
	random   *rand.Rand
	server   *pgtest.Server
	account  *syscall.Credential
	disk     *clonetest.Disk
	nodeArgs []string
	backups  string // directory of pgBackRest
	paceFile string
	coldFile string
	rows     int          // of each table, one in a page
	outages  int          // of the node, so far
	frontier atomic.Int64 // first block of those that are arriving
	commits  ledger.Ledger
}

// TestMountedPrimaryUnderFaults kills the mount, the server and the only node, and cuts the disk's power, each time
// while pages are arriving. In the end the unmounted directory must pass pg_checksums. Both it and pgBackRest's
// recovery of the first primary's backup must have every row and commit, and pass pg_amcheck.
func TestMountedPrimaryUnderFaults(t *testing.T) {
	p := &arrivingPrimary{random: randtest.New(t)}
	p.t = t
	faults := map[string]func(){
		"mount": func() { p.crashMount(p.server) }, "server": p.crashServer, "node": p.crashNode, "power": p.losePower, "cluster": p.loseCluster,
	}
	order := strings.Fields(strings.Repeat("mount server node power ", *mountFaultRounds) + "cluster")
	p.random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	p.rows = (len(order) + 1) * pagesPerFault
	origin := p.replace(p.backedUpPrimary())

	clients := p.startClients()
	p.node.Must(t, "retention", "set", "16kB")
	p.collectBeyond(origin)
	for i, name := range order {
		p.awaitArrivals(i * pagesPerFault)
		faults[name]()
		if overlay.Complete(p.overlay()) || p.arrived() >= p.rows {
			t.Fatal("all pages had arrived: this proves nothing")
		}
		awaitCommits(t, &p.commits, 50)
		wantCommits(t, p.server, p.commits.Commits())
		t.Logf("fault=%s commits=%d arrived=%d/%d", name, p.commits.Len(), p.arrived(), p.rows)
	}
	p.collectBeyond(caughtUp(t, p.node, p.server))
	noError(t, os.Remove(p.paceFile))
	p.awaitAllPages()
	clients.Stop()

	p.leaveEverpage()
	p.checkContents(p.server)
	p.checkContents(p.recoverFromBackup())
}

// backedUpPrimary starts the first primary, and takes the only backup.
func (p *arrivingPrimary) backedUpPrimary() *pgtest.Server {
	t := p.t
	p.backups = sharedDirectory(t)
	config := filepath.Join(p.backups, "pgbackrest.conf")
	writeForServer(t, config, fmt.Sprintf("[global]\nrepo1-path=%[1]s/repo\nlock-path=%[1]s/lock\nlog-path=%[1]s\nspool-path=%[1]s/spool\ncompress-type=lz4\n", p.backups))
	s := pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--data-checksums"}, Settings: primarySettings(map[string]string{
		"archive_mode": "on", "archive_command": "pgbackrest --stanza=main --config=" + config + ` --pg1-path="$PWD" archive-push %p`,
		"autovacuum": "off",
	})})
	p.account = accountOfServer(t, s)
	source := []string{"--pg1-path=" + s.DataDir(), fmt.Sprint("--pg1-port=", s.Port()), "--pg1-socket-path=" + s.SocketDir()}
	p.pgBackRest(append(source, "stanza-create")...)
	s.MustSQL(t, "postgres", fmt.Sprintf("create tablespace fast location '%s'", dirOfServer(t, s, "")), ledger.CreateTable,
		wideTable("cold", p.rows, 10), wideTable("unread", p.rows, 10), "set default_tablespace = fast", wideTable("hot", p.rows, 10))
	p.coldFile = mustQuery(t, s.URI("postgres"), "select pg_relation_filepath('cold')")
	p.pgBackRest(append(source, "backup", "--start-fast", "--repo1-bundle")...)
	return s
}

func (p *arrivingPrimary) pgBackRest(args ...string) {
	runAs(p.t, p.account, "pgbackrest", append(args, "--stanza=main", "--config="+filepath.Join(p.backups, "pgbackrest.conf"))...)
}

// replace destroys the first primary, whose last commits pgBackRest lacks. It returns the LSN of the fork.
func (p *arrivingPrimary) replace(old *pgtest.Server) pg.LSN {
	t := p.t
	binary := buildVariant(t, pacedHydration)
	p.paceFile = filepath.Join(filepath.Dir(binary), "pace")
	writeForServer(t, p.paceFile, "0 0")
	shortenTimers(t)
	p.nodeArgs = []string{"--store", "file://" + t.TempDir(), "--archive-every", "1s", "--backup-every", "5s", "--gc-grace", "1s", "--shards", "4"}
	p.node = newNode(t, p.nodeArgs...).WithBinary(binary)
	attach(t, p.node, old)
	p.node.Must(t, "backup", "now")
	p.server = old
	clients := p.startClients()
	awaitCommits(t, &p.commits, 100)
	clients.Stop()
	caughtUp(t, p.node, old)
	noError(t, old.Kill9(t.Context()))

	var root string
	p.disk, root = newExt4(t, 4<<30)
	p.home = superviseIn(t, p.node, filepath.Join(root, "clones"))
	p.dir = filepath.Join(dirOfServer(t, old, root), "data")
	noError(t, os.RemoveAll(old.DataDir()))
	report := p.mount("--in-place")
	p.server = p.startServer(old.Port())
	onBranch(t, p.node, 2, report.Timeline)
	return report.LSN
}

// startClients starts transactions that each count in a row of "hot", and frequent checkpoints. The rows are in pages that
// have just arrived, are arriving, or come next.
func (p *arrivingPrimary) startClients() *ledger.Clients {
	clients, dial := ledger.NewClients(p.t.Context()), ledger.Dial(p.server.ConnString("postgres"))
	p.t.Cleanup(clients.Stop)
	for range 2 {
		clients.Go(dial, 20*time.Millisecond, p.commits.Record(func(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
			const sql = "with counted as (update hot set version = version + 1 where id = $2::int) insert into acks values ($1, $2::int::text) returning xmin::text"
			row := max(0, int(p.frontier.Load())-pagesPerFault/2) + c.ID*7919%(2*pagesPerFault)
			return conn.QueryRow(ctx, sql, c.ID, row).Scan(&c.Receipt)
		}))
	}
	clients.Go(dial, time.Second, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "checkpoint")
		return err
	})
	return clients
}

// collectBeyond waits until the node has collected the garbage up to an LSN, and then collects that in the object store.
func (p *arrivingPrimary) collectBeyond(at pg.LSN) {
	awaitHorizon(p.t, p.node, at)
	eventually(p.t, "garbage is collected", func() (bool, string) {
		status := p.node.Must(p.t, "status")
		return strings.Contains(status, "completed garbage collection below"), status
	})
	p.node.Must(p.t, "backup", "now")
	p.node.Must(p.t, "gc")
}

func (p *arrivingPrimary) arrived() int {
	return allocatedPages(filepath.Join(p.overlay(), p.coldFile))
}

// allocatedPages is 0 for a file that does not exist.
func allocatedPages(path string) int {
	var st syscall.Stat_t
	_ = syscall.Stat(path, &st)
	return int(st.Blocks * 512 / pg.BlockSize)
}

// awaitArrivals lets the pages from a block on arrive, and returns at a random moment while they do.
func (p *arrivingPrimary) awaitArrivals(from int) {
	p.frontier.Store(int64(from))
	writeForServer(p.t, p.paceFile, fmt.Sprint(from, from+pagesPerFault))
	eventually(p.t, "further pages arrive", func() (bool, string) { return p.arrived() > from+16, fmt.Sprint(p.arrived()) })
	wait(p.t, time.Duration(p.random.IntN(700))*time.Millisecond)
}

func (p *arrivingPrimary) crashServer() {
	noError(p.t, p.server.Kill9(withPatience(p.t)))
	noError(p.t, p.server.StartAgain(p.t.Context()))
}

func (p *arrivingPrimary) crashNode() {
	p.withoutNode(func() { wait(p.t, time.Duration(p.random.IntN(2000))*time.Millisecond) })
}

func (p *arrivingPrimary) loseCluster() {
	p.withoutNode(func() {
		noError(p.t, os.RemoveAll(p.node.Data()))
		p.node.SetArgs(append(p.nodeArgs, "--recover")...)
	})
	p.node.SetArgs(p.nodeArgs...)
}

// withoutNode kills the node and starts it again. A read of a page that has not arrived must wait, and not fail.
func (p *arrivingPrimary) withoutNode(meanwhile func()) {
	p.node.Kill9()
	read, ctx := make(chan error, 1), withPatience(p.t)
	query := fmt.Sprintf("select id from unread where ctid = '(%d,1)'", p.rows-1-p.outages*128)
	p.outages++
	go func() {
		_, err := p.server.Value(ctx, "postgres", query)
		read <- err
	}()
	meanwhile()
	noError(p.t, p.node.StartAgain(p.t.Context()))
	noError(p.t, <-read)
}

// losePower kills the machine's processes before it cuts the disk off. A server that outlived its disk could acknowledge
// and stream WAL that is lost, because ext4 can report success for an fdatasync that overlaps its shutdown.
func (p *arrivingPrimary) losePower() {
	t := p.t
	noError(t, p.home.KillSupervisor())
	pause(p.server.Pid()) // it must not react to the end of its mount
	noError(t, syscall.Kill(p.mountPID(), syscall.SIGKILL))
	noError(t, p.server.Kill9(withPatience(t)))
	unsynced := p.dir + ".unsynced"
	writeForServer(t, unsynced, "lost")
	noError(t, p.disk.Cut())
	noError(t, p.disk.Unmount(t.Context()))
	noError(t, p.disk.Mount(t.Context()))
	if content, _ := os.ReadFile(unsynced); len(content) > 0 {
		t.Error("the disk has kept what was never synced: this proves nothing")
	}
	_ = os.Remove(unsynced) // it is usually lost
	if err := p.server.StartAgain(t.Context()); err == nil {
		t.Error("a server has started before the mount")
	}
	noError(t, p.home.Supervise())
	p.restore("--remount")
	noError(t, p.server.StartAgain(t.Context()))
}

// leaveEverpage restarts the server on an ordinary directory, without a node.
func (p *arrivingPrimary) leaveEverpage() {
	t := p.t
	p.node.Kill9()
	noError(t, p.server.Stop(t.Context(), pgtest.Fast))
	if state := p.restore("--unmount").State; state != "ordinary" {
		t.Fatalf("after --unmount the directory is %s", state)
	}
	if mounts := textOfFile(t, "/proc/self/mounts"); strings.Contains(mounts, p.dir) {
		t.Fatalf("the directory or its tablespace is still mounted:\n%s", mounts)
	}
	runAs(t, p.account, stockProgram(t, "pg_checksums"), "--check", p.dir)
	noError(t, p.server.StartAgain(t.Context()))
}

// checkContents checks every row, and every index.
func (p *arrivingPrimary) checkContents(s *pgtest.Server) {
	t, uri := p.t, s.URI("postgres")
	wantCommits(t, s, p.commits.Commits())
	for _, table := range []string{"hot", "cold", "unread"} {
		query := "select count(*) || ' ' || count(distinct id) filter (where filler = repeat(md5(id::text), 24)) from " + table
		want(t, uri, query, fmt.Sprint(p.rows, p.rows))
	}
	want(t, uri, `select count(*) from hot left join (select mark::int as id, count(*) from acks group by 1) a using (id)
		where version <> coalesce(a.count, 0)`, "0")
	_, err := s.Amcheck(t.Context())
	noError(t, err)
}

// recoverFromBackup has pgBackRest recover the first primary's backup to the end of the second one's WAL.
func (p *arrivingPrimary) recoverFromBackup() *pgtest.Server {
	t := p.t
	finishSegment(t, p.server)
	awaitQuery(t, p.server, "select count(*) = 0 from pg_ls_archive_statusdir() where name like '%.ready'")
	dir := filepath.Join(p.backups, "recovered")
	p.pgBackRest("restore", "--pg1-path="+dir, "--tablespace-map-all="+dir+".tablespaces", "--archive-mode=off")
	s := mustOpenDirectory(t, dir, 0, nil)
	awaitQuery(t, s, "select not pg_is_in_recovery()")
	return s
}
