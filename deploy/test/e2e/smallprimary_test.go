package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/overlay"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

const (
	smallestDisk = "96MB" // with the WAL of smallPrimaryConfig
	// overflowPages are enough to make a mount of that size evict, and leastEvicted of them prove that it has.
	overflowPages = 10240
	leastEvicted  = 1000

	digestOfWide = "select count(*) || ' ' || sum(hashtext(wide::text)) from wide"
)

// smallPrimaryConfig describes a server whose successors fit on the smallest disk.
func smallPrimaryConfig(t *testing.T, settings map[string]string) pgtest.Config {
	wal := map[string]string{"max_wal_size": "8MB", "min_wal_size": "2MB", "checkpoint_warning": "0", "wal_retrieve_retry_interval": "200ms"}
	return pgtest.Config{Port: freePort(t), InitdbArgs: []string{"--wal-segsize=1"}, Settings: primarySettings(wal, settings)}
}

// wideTable returns the statements for a table of so many pages, each of which has one row per ten percent of fill.
func wideTable(name string, pages, fillfactor int) string {
	return fmt.Sprintf(`create table %[1]s (id int, version int, filler text) with (fillfactor = %[3]d);
		insert into %[1]s select i, 0, repeat(md5(i::text), 24) from generate_series(0, %[2]d - 1) i;
		alter table %[1]s add primary key (id)`, name, pages*fillfactor/10, fillfactor)
}

// dropCachesBelow does what memory pressure would to the files in a directory, and in the mounts there. Any of them may
// vanish meanwhile.
func dropCachesBelow(dir string) {
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil
		}
		fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil
		}
		// Only clean pages can be dropped. This waits for no disk cache or journal, so it makes nothing durable.
		_ = unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
		_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED)
		_ = unix.Close(fd)
		return nil
	})
}

// countEvicted counts the pages that the server of a mounted directory has written, and that are no longer local.
func countEvicted(t *testing.T, dir string) (pages int) {
	t.Helper()
	files, err := overlay.ReadEvictions(clone.OverlayOf(dir))
	noError(t, err)
	for _, file := range files {
		pages += file.Pages
	}
	return pages + countEvictedByRelease(t, dir)
}

// countEvictedByRelease reads the page maps of the releases up to 0.7.
func countEvictedByRelease(t *testing.T, dir string) (pages int) {
	t.Helper()
	const mapHeader, stateEvicted = 512, 2
	maps, err := filepath.Glob(filepath.Join(clone.OverlayOf(dir), ".everpage", "pages", "*[0-9]"))
	noError(t, err)
	for _, path := range maps {
		states, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		noError(t, err)
		pages += bytes.Count(states[min(mapHeader, len(states)):], []byte{stateEvicted})
	}
	return pages
}

func baseOfMount(t *testing.T, dir string) overlay.Base {
	t.Helper()
	base, err := overlay.ReadBase(clone.OverlayOf(dir))
	noError(t, err)
	return base
}

// awaitLease waits for a condition on the lease of a mounted directory, which is nil if it has none.
func awaitLease(t *testing.T, n *nodetest.Node, dir, what string, ok func(*pb.LeaseStatus) bool) (lease *pb.LeaseStatus) {
	t.Helper()
	client, err := n.Client()
	noError(t, err)
	defer client.Close()
	eventually(t, what, func() (bool, string) {
		admin, _, err := client.Admin(t.Context())
		if err != nil {
			return false, err.Error()
		}
		status, err := admin.Status(t.Context(), &pb.StatusRequest{})
		if err != nil {
			return false, err.Error()
		}
		lease = nil
		for _, l := range status.Leases {
			if l.Mount != nil && strings.HasPrefix(l.Holder, dir+" ") {
				lease = l
			}
		}
		return ok(lease), fmt.Sprint(status.Leases)
	})
	return lease
}

func isReleased(lease *pb.LeaseStatus) bool { return lease == nil }

func isWithinLimit(lease *pb.LeaseStatus) bool {
	report := lease.GetMount().GetReport()
	return report.GetUsedBytes() > 0 && report.UsedBytes <= report.LimitBytes && report.Problem == ""
}

// smallSuccession is a succession of one node whose primary has the smallest disk.
type smallSuccession struct{ *succession }

func newSmallSuccession(t *testing.T, binary string) smallSuccession {
	t.Helper()
	return newSmallSuccessionOf(t, binary, 0)
}

// newSmallSuccessionOf takes a major version, or 0 for the default.
func newSmallSuccessionOf(t *testing.T, binary string, major int) smallSuccession {
	t.Helper()
	args := []string{"--store", "file://" + t.TempDir(), "--shards", "2"}
	n := nodetest.New(t, nodetest.Config{Binary: binary, Data: filepath.Join(t.TempDir(), "node"), Args: args})
	config := smallPrimaryConfig(t, map[string]string{"autovacuum": "off", "wal_level": "logical", "synchronous_standby_names": "node1"})
	config.Major = major
	s := smallSuccession{newSuccessionOf(t, config, n)}
	n.Must(t, "backup", "now")
	s.move("first")
	return s
}

// move shuts the primary down, and starts a successor on the other host. It returns what the take-over has printed.
func (s smallSuccession) move(name string) string {
	s.t.Helper()
	noError(s.t, s.primary.Stop(withPatience(s.t), pgtest.Fast))
	text := output(s.t, s.node, s.takeOver(name, "--mount", "--disk", smallestDisk)...)
	s.replacePrimary(s.start(name, s.spare))
	return text
}

func (s smallSuccession) replacePrimary(next *pgtest.Server) {
	s.t.Helper()
	s.spare = s.primary.Port()
	s.primary = next
	commitSynchronously(s.t, next)
}

// overflow runs statements that write overflowPages, and waits until the primary has evicted some of those.
func (s smallSuccession) overflow(sql string) {
	t, dir := s.t, s.primary.DataDir()
	t.Helper()
	before := flushed(t, s.primary)
	s.primary.MustSQL(t, "postgres", sql, "checkpoint")
	eventually(t, "the primary evicts pages", func() (bool, string) {
		base, evicted := baseOfMount(t, dir).LSN, countEvicted(t, dir)
		return base > before && evicted >= leastEvicted, fmt.Sprintf("%d are evicted at %s; the writes began at %s", evicted, base, before)
	})
}

// digest returns digestOfWide of the primary.
func (s smallSuccession) digest() string {
	s.t.Helper()
	return mustQuery(s.t, s.primary.URI("postgres"), digestOfWide)
}

// wantHealthyMount requires a server to be within its limit, and its pages to equal the node's.
func (s smallSuccession) wantHealthyMount(server *pgtest.Server) {
	s.t.Helper()
	report := awaitLease(s.t, s.node, server.DataDir(), "the mount is within its limit", isWithinLimit).Mount.Report
	if !report.KeepsLimit || report.Mismatch != "" {
		s.t.Errorf("the mount reports %v", report)
	}
}

// verifiedStandby starts a stock standby from a pg_basebackup that has passed pg_verifybackup.
func (s smallSuccession) verifiedStandby() *pgtest.Server {
	t, dir := s.t, s.dir("stock")
	dropCachesBelow(s.primary.DataDir())
	noError(t, s.primary.Basebackup(withPatience(t), dir))
	_, err := s.primary.Client(t.Context(), "pg_verifybackup", dir)
	noError(t, err)
	appendTo(t, filepath.Join(dir, "postgresql.auto.conf"), fmt.Sprintf("primary_conninfo = '%s'\n", s.conninfo()))
	noError(t, os.WriteFile(filepath.Join(dir, "standby.signal"), nil, 0o600))
	return s.start("stock", 0)
}

// subscriber starts a server that subscribes to the table wide.
func (s smallSuccession) subscriber() *pgtest.Server {
	t := s.t
	s.primary.MustSQL(t, "postgres", "create publication wide for table wide")
	dropCachesBelow(s.primary.DataDir())
	subscriber := newPrimary(t)
	subscriber.MustSQL(t, "postgres", wideTable("wide", 0, 100),
		fmt.Sprintf("create subscription wide connection '%s' publication wide", s.primary.URI("postgres")))
	waitValue(t, subscriber, "select srsubstate in ('s', 'r') from pg_subscription_rel", "t")
	return subscriber
}

func TestSmallPrimaryIsASource_Slow(t *testing.T) {
	t.Parallel()
	s := newSmallSuccession(t, everpage)
	s.overflow(wideTable("wide", overflowPages, 10))
	intact := s.digest()
	standby, subscriber := s.verifiedStandby(), s.subscriber()

	accident := undoScene{T: t, node: s.node, primary: s.primary, database: "postgres", common: []string{"--clones", s.home.Dir}}
	xid := accident.commit("delete from wide where id % 100 = 0")
	waitValue(t, subscriber, digestOfWide, s.digest())
	accident.undo(0, xid, accident.into()...)
	want(t, s.primary.URI("postgres"), digestOfWide, intact)
	waitValue(t, subscriber, digestOfWide, intact)

	caughtUp(t, s.node, s.primary)
	branch := newEndpointIn(t, s.node, s.home, everpage).branch(s.node, "create", "dev")
	want(t, branch, digestOfWide, intact)
	want(t, branch, "update wide set version = 7 where id = 1 returning version", "7")
	s.wantHealthyMount(s.primary)

	s.move("second")
	awaitLease(t, s.node, s.dir("first"), "the predecessor's pages are released", isReleased)
	want(t, s.primary.URI("postgres"), digestOfWide, intact)
	s.primary.MustSQL(t, "postgres", "update wide set version = 1 where id % 100 = 1")
	awaitReplay(t, standby, s.primary)
	want(t, standby.URI("postgres"), digestOfWide, s.digest())
}

// This is a switchover as Patroni does it, without a take-over.
func TestSmallServersSwitchOver_Slow(t *testing.T) {
	t.Parallel()
	const createSlot = "select pg_create_physical_replication_slot('peer', true)"
	const useSlot = "primary_slot_name = 'peer'\n"
	s := newSmallSuccession(t, everpage)
	old := s.primary
	s.overflow(wideTable("wide", overflowPages, 10))
	old.MustSQL(t, "postgres", createSlot, "checkpoint")
	caughtUp(t, s.node, old)
	output(t, s.node, s.restore("replica", "--standby", "--mount", "--disk", smallestDisk, "--keep-limit", "--primary", old.ConnString("postgres"))...)
	appendTo(t, filepath.Join(s.dir("replica"), "postgresql.auto.conf"), useSlot)
	replica := s.start("replica", s.spare)
	replica.MustSQL(t, "postgres", createSlot)
	waitValue(t, old, "select count(*) from pg_stat_replication where state = 'streaming'", "2")

	noError(t, old.Stop(withPatience(t), pgtest.Fast))
	want(t, replica.URI("postgres"), "select pg_promote()", "t")
	s.replacePrimary(replica)
	onBranch(t, s.node, 3, 3)
	noError(t, old.MakeStandby())
	appendTo(t, filepath.Join(old.DataDir(), "postgresql.auto.conf"), fmt.Sprintf("%sprimary_conninfo = '%s'\n", useSlot, replica.URI("postgres")))
	noError(t, old.StartAgain(t.Context()))
	old.MustSQL(t, "postgres", "select pg_drop_replication_slot('peer')")

	s.overflow("update wide set version = 1")
	awaitReplay(t, old, replica)
	old.MustSQL(t, "postgres", "checkpoint")
	for role, server := range map[string]*pgtest.Server{"primary": replica, "standby": old} {
		awaitLease(t, s.node, server.DataDir(), "the "+role+" evicts to the new lineage", func(l *pb.LeaseStatus) bool {
			return l.GetBranch() == 3 && l.Mount.Report.GetRole() == role && !l.Mount.Superseded && countEvicted(t, server.DataDir()) >= leastEvicted
		})
		dropCachesBelow(server.DataDir())
		want(t, server.URI("postgres"), "select sum(version) from wide where filler = repeat(md5(id::text), 24)", fmt.Sprint(overflowPages))
		s.wantHealthyMount(server)
	}
}
