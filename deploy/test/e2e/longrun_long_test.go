//go:build long

package e2e

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/chunk/verify"
	"everpage/deploy/test/clonetest"
	"everpage/deploy/test/killtest"
	"everpage/deploy/test/losstest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/restoretest"
	"everpage/deploy/test/workload"
)

var (
	longRunRounds   = flag.Int("longrun-rounds", 0, "rounds of each TestLongRun test, each with a new primary; 0 means a few minutes' worth")
	longRunMajor    = flag.Int("longrun-major", pgtest.DefaultMajor, "PostgreSQL `major` of the TestLongRun tests, except TestLongRunLoss")
	longRunWorkload = flag.String("longrun-workload", "", "the only workload of TestLongRunPages; large, which needs 6 GB of disk, runs only if named")
	longRunKills    = flag.Int("longrun-kills", 20, "approximate number of kills in a round of TestLongRunKills")
	longRunCopies   = flag.Int("longrun-copies", 8, "copies in a round of TestLongRunRestores and TestLongRunClones")
	longRunFaults   = flag.Int("longrun-faults", 25, "faults in a round of TestLongRunCloneFaults")
	lossLSNs        = flag.Int("loss-lsns", 10, "LSNs at which TestLongRunLoss compares all pages; every tenth also with a stock recovery")
	lossScale       = flag.Int("loss-scale", 2, "pgbench scale of TestLongRunLoss")
	lossLoad        = flag.Duration("loss-load", 20*time.Second, "time under load before the first loss of TestLongRunLoss")
)

// longRound is one round of a long run, and a subtest. EVERPAGE_TEST_SEED and -run repeat it without the earlier rounds.
type longRound struct {
	*testing.T
	random *rand.Rand
	turn   int    // counts up from a random start, so that short runs also reach every variant
	dir    string // kept if the round fails
}

// longRun runs rounds of a scenario until one fails.
func longRun(t *testing.T, defaultRounds int, scenario func(longRound)) {
	seed := randtest.Seed(t)
	for i := 0; i < cmp.Or(*longRunRounds, defaultRounds) && !t.Failed(); i++ {
		t.Run(fmt.Sprintf("%03d", i), func(t *testing.T) {
			dir, err := os.MkdirTemp("", "everpage-longrun-")
			r := longRound{T: t, random: rand.New(rand.NewPCG(seed, uint64(i))), turn: int(seed%1000) + i, dir: dir}
			noError(r.T, err)
			t.Cleanup(func() {
				if t.Failed() {
					t.Log("the files are kept in", dir)
				} else {
					noError(r.T, os.RemoveAll(dir))
				}
			})
			noError(r.T, os.Chmod(dir, 0o755)) // servers run as another user
			scenario(r)
		})
	}
}

func (r longRound) pick(values ...string) string { return values[r.random.IntN(len(values))] }

// hotBackup stands for workload.Hot, whose base backup is taken under load.
const hotBackup workload.Which = "hot"

// Redo reproduces the after-images and the final files of random workloads under random server settings.
func TestLongRunPages(t *testing.T) {
	turns := []workload.Which{workload.Mixed, workload.Indexes, workload.TPCB, hotBackup, workload.Concurrent, workload.Mixed, workload.Mixed}
	longRun(t, 3, func(r longRound) {
		which := cmp.Or(workload.Which(*longRunWorkload), turns[r.turn%len(turns)])
		o := r.makeCorpus(which)
		if which == workload.Large { // comparing digests would take ten times as long
			r.verifyCorpus(o)
			return
		}
		o.Digest, o.SegmentBlocks, o.MemtableBytes = true, 16*r.random.Uint32N(2), r.random.Int64N(2)<<20
		report := r.verifyCorpus(o)

		// The pages depend neither on the consistency-check images nor on the layout of the page store.
		o.Strip, o.Final, o.SegmentBlocks, o.MemtableBytes = true, "", 16-o.SegmentBlocks, 3<<20-o.MemtableBytes
		stripped, err := verify.Run(r.Context(), o)
		noError(r.T, err)
		if stripped.Digest != report.Digest {
			r.Errorf("the digest is %s without consistency-check images, and %s with them", stripped.Digest, report.Digest)
		}
	})
}

// makeCorpus runs a workload on a server with random settings.
func (r longRound) makeCorpus(which workload.Which) verify.Options {
	compression := []string{"", "pglz"}
	switch *longRunMajor {
	case 14:
		compression[1] = "on"
	case 15:
		compression = append(compression, "lz4", "zstd")
	}
	settings := map[string]string{
		"wal_compression": r.pick(compression...), "wal_log_hints": r.pick("", "on"),
		"wal_level": r.pick("", "logical"), "full_page_writes": r.pick("", "", "off"),
	}
	maps.DeleteFunc(settings, func(_, value string) bool { return value == "" })
	initdb := strings.Fields(r.pick("", "--data-checksums") + " " + r.pick("", "", "--wal-segsize=1"))
	o := workload.Options{Seed: r.random.Int64N(1 << 31), Rows: 200 + r.random.IntN(600), Transactions: 100 + r.random.IntN(400)}
	r.Logf("workload %s %+v, settings %v, initdb %q", which, o, settings, initdb)
	var files *workload.Files
	var err error
	dir := filepath.Join(r.dir, "corpus")
	if which == hotBackup {
		files, err = workload.Hot(r.Context(), dir, *longRunMajor, settings, o, initdb...)
	} else {
		files, err = workload.Make(r.Context(), dir, *longRunMajor, settings, which, o, initdb...)
	}
	noError(r.T, err)
	return verify.Options{Base: files.Base, WAL: files.WAL, Final: files.Final}
}

func (r longRound) verifyCorpus(o verify.Options) *verify.Report {
	r.Logf("segment blocks %d, memtable bytes %d", o.SegmentBlocks, o.MemtableBytes)
	v, err := verify.Run(r.Context(), o)
	noError(r.T, err)
	if !v.OK() {
		r.Fatalf("%d mismatches, %d damaged pages, unknown records %q, violated invariants %q; the first: %+v",
			v.Mismatches, v.Damaged, v.Unknown, v.Violations, v.Found[:min(len(v.Found), 5)])
	}
	r.Logf("%d records; compared %d after-images, %d final pages and %d other files", v.Records, v.Compared, v.Final.Pages, v.Final.Objects)
	return v
}

// A node and its primary are killed under load, with chunks, memtables and spools of random sizes. In every second round
// the node also uploads, merges and trims continuously.
func TestLongRunKills(t *testing.T) {
	longRun(t, 2, func(r longRound) {
		args := []string{"--segment-blocks", r.pick("16", "16", "131072"), "--memtable-size", r.pick("300000", "1000000", "5000000", "25000000"),
			"--wal-keep-size", r.pick("1", "20000000", "1000000000")}
		if r.turn%2 == 1 {
			args = append(args, "--store", "file://"+filepath.Join(r.dir, "objects"), "--shards", "8", "--archive-every", "300ms",
				"--backup-every", "1s", "--gc-grace", "1s", "--local-history", "2s")
		}
		r.Log(args)
		kills := func(least, spread int) int { return max(1, (least+r.random.IntN(spread))*(*longRunKills)/20) }
		res, err := killtest.Run(r.Context(), killtest.Options{
			Binary: everpage, Major: *longRunMajor, Dir: r.dir, Seed: r.random.Uint64(), Args: args, Logf: r.Logf,
			NodeKills: max(4, kills(8, 8)), PrimaryKills: kills(2, 3), BothKills: kills(1, 3),
		})
		noError(r.T, err)
		r.Logf("%d kills, %d commits, %d pages compared", res.NodeKills+res.PrimaryKills+2*res.BothKills, res.Commits, res.Final.Final.Pages)
	})
}

// Copies at random LSNs equal a stock recovery, pass pg_amcheck and survive a crash. Restores, which a standby must be
// able to follow, alternate with clones.
func TestLongRunRestores(t *testing.T) {
	longRun(t, 1, func(r longRound) { r.checkCopies(func(i int) bool { return i%2 == 1 }) })
}

// TestLongRunClones is TestLongRunRestores with clones only.
func TestLongRunClones(t *testing.T) {
	longRun(t, 1, func(r longRound) { r.checkCopies(func(int) bool { return true }) })
}

func (r longRound) checkCopies(isClone func(i int) bool) {
	o := restoretest.Options{Binary: everpage, Major: *longRunMajor,
		Workload: workload.Options{Seed: r.random.Int64N(1 << 31), Rows: 200 + r.random.IntN(400), Transactions: 1000 + r.random.IntN(1000)}}
	if r.turn%2 == 0 {
		o.InitdbArgs = []string{"--data-checksums"}
	}
	h, err := restoretest.Make(r.Context(), r.dir, o)
	noError(r.T, err)
	defer h.Close()
	r.Logf("workload %+v, initdb %q, from %s to %s, sections %v", o.Workload, o.InitdbArgs, h.From, h.To, h.Marks)
	// Boundaries visits the sections in a fixed order, so a short round samples from the LSNs of a longer one.
	lsns, err := h.Boundaries(r.random, max(20, *longRunCopies))
	noError(r.T, err)
	for i, k := range r.random.Perm(len(lsns))[:*longRunCopies] {
		res, err := h.Check(r.Context(), lsns[k], restoretest.Checks{Amcheck: true, Stock: true, Crash: true, Clone: isClone(i), Standby: !isClone(i)})
		noError(r.T, err)
		r.Log(res)
	}
}

// A clone under load loses no commit when its server, mount, node or power fails.
func TestLongRunCloneFaults(t *testing.T) {
	longRun(t, 2, func(r longRound) {
		res, err := clonetest.Run(r.Context(), clonetest.Options{
			Binary: everpage, Major: *longRunMajor, Dir: r.dir, Seed: r.random.Uint64(), Faults: *longRunFaults, Note: r.Logf,
		})
		noError(r.T, err)
		r.Logf("%+v", *res)
	})
}

// A cluster recovers from the loss of two nodes, of all three, and of all three with the primary.
func TestLongRunLoss(t *testing.T) {
	longRun(t, 1, func(r longRound) {
		res, err := losstest.Run(r.Context(), losstest.Options{
			Binary: everpage, Dir: r.dir, Seed: r.random.Uint64(), Logf: r.Logf,
			Scale: *lossScale, Load: *lossLoad, LSNs: *lossLSNs, Stock: (*lossLSNs + 9) / 10,
		})
		noError(r.T, err)
		r.Logf("%+v", *res)
	})
}
