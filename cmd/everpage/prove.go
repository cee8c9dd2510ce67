package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/user"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cluster/link"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/prove"
	"everpage/cmd/everpage/internal/fromstore"
	"everpage/cmd/internal/session"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// proved is what prove prints.
type proved struct {
	Seed      uint64   `json:"seed,string"`
	Branch    uint32   `json:"branch"`
	LSN       pg.LSN   `json:"lsn"`
	Time      string   `json:"time,omitempty"` // of the last commit before
	Seconds   float64  `json:"seconds"`
	Relations int      `json:"relations"`
	Bytes     int64    `json:"bytes"`
	Total     int64    `json:"total_bytes"` // that amcheck would read without a limit; 0 if it did not run
	AllRead   bool     `json:"all_pages_read"`
	Skipped   []string `json:"skipped"`
	Failures  []string `json:"failures"`
	SortOrder string   `json:"sort_order,omitempty"` // why this machine may sort text differently
	Unsorted  []string `json:"unsorted,omitempty"`   // indexes that the sample leaves out for that reason
}

// proof is what the flags of prove say.
type proof struct {
	*globals
	at              targetFlags
	on              cloneFlags
	seed            uint64
	sample          int64
	duration        time.Duration
	query, database string

	latest *pageapi.Position // of the object store, if that is tested without a target
}

func defaultProof(g *globals) *proof {
	return &proof{globals: g, sample: 1 << 30, duration: 15 * time.Minute, database: "postgres"}
}

func newProve(g *globals) *cobra.Command {
	p := defaultProof(g)
	c := &cobra.Command{
		Use:   "prove [--lsn L | --time T | --xid X | --name N] [--query SQL --database DB]",
		Short: "Test recovery: start PostgreSQL at a random LSN and run amcheck",
		Long: `Test that the history can be recovered. The command starts a temporary clone at a random LSN within
the recoverable range, checks a random sample of its tables and indexes with amcheck, and deletes
the clone. It reports how much of the total the sample covers. If the relations are no larger than
--sample, it also reads all their pages. Otherwise it can miss a corrupt page outside the sample.

--query also runs a query of your own. The test fails if the query raises an error, or if its first
column is a Boolean that is false. The query must hold throughout the recoverable range, so its
tables must exist from the start of that range.

The cluster records the result; "everpage info", "everpage doctor" and the metrics report it. The
exit code is 6 if a check fails. It is 1, and nothing is recorded, if part of the sample could not
be checked, for example because this machine lacks a locale or an extension. Indexes that this
machine may sort differently from the primary are left out of the sample, with a warning.

With --from-store the command tests the object store instead, on a machine that needs no node, and
records nothing. It reads every page, as a restore does: --sample and --sample-time limit only
amcheck. Without a target it also reads every page of the latest state, and fails if lost WAL or
metadata has cost any part of the history.

To repeat a run with the same sample, specify its --seed and --lsn.` + checksHelp,
		Example: `  everpage prove
  everpage prove --sample 10GB --database shop --query 'select count(*) > 0 from orders'
  everpage prove --time 'yesterday 14:00' -o json
  everpage prove --from-store s3://backups/everpage --store-key-file store.keys`,
		Args: cobra.NoArgs,
		PreRunE: func(*cobra.Command, []string) error {
			if p.sample <= 0 || p.duration <= 0 {
				return usageError{errors.New("--sample and --sample-time must be greater than 0")}
			}
			_, err := p.at.Parse()
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if p.seed == 0 {
				p.seed = rand.Uint64()
			}
			return p.run(cmd.Context(), cmd.OutOrStdout())
		},
	}
	f := c.Flags()
	p.at.allFlags(f)
	f.Lookup("lsn").Usage = "target `LSN`; includes every record that ends at or before it (default: a random LSN)"
	f.Uint64Var(&p.seed, "seed", 0, "`seed` for all random choices (default: a new one for each run)")
	values.SizeVar(f, &p.sample, "sample", "total `size` of the tables and indexes to check")
	values.SpanVar(f, &p.duration, "sample-time", "stop checking tables and indexes after this `duration`")
	f.StringVar(&p.query, "query", "", "`SQL` statement that must neither fail nor return false")
	f.StringVar(&p.database, "database", p.database, "`name` of the database to run the query in")
	p.on.flags(f)
	return c
}

func (p *proof) run(ctx context.Context, w io.Writer) error {
	client, pool, err := p.on.connect(p.globals)
	if err != nil {
		return err
	}
	defer client.Close()
	began := time.Now()
	if p.backup != nil {
		if err := p.prepareBackup(ctx, client, pool); err != nil {
			return err
		}
	}
	pos, err := p.moment(ctx, client, pool, rand.New(rand.NewPCG(p.seed, 0)))
	if err != nil {
		return err
	}
	v := proved{Seed: p.seed, Branch: pos.Branch, LSN: pos.LSN, Skipped: []string{}, Failures: []string{}}
	printPrefixed(os.Stderr, "note:", p.reusedTargetNotes(ctx, client, p.at.Spec, pos.Branch))
	last, _, err := around(ctx, client, pos)
	if err != nil {
		return err
	}
	if last != nil {
		v.Time = values.Time(last.Time)
	}
	pool.Like.RefuseDamage = true // the sample could miss it
	started, checked := false, false
	err = pool.OnceWithClone(ctx, pos, func(server *clone.Clone, config *pgconn.Config) error {
		started = true
		err := p.check(ctx, server, config, rand.New(rand.NewPCG(p.seed, 1)), &v) // the same sample, whoever chose the moment
		if err == nil {
			err = p.readAllPages(ctx, client, pos, &v)
		}
		checked = err == nil
		p.excuseOutages(ctx, client, pos, &v)
		return err
	})
	if err != nil && !checked {
		_, missing := errors.AsType[*clone.MissingLibraryError](err)
		missing = missing || errors.Is(err, clone.ErrMachine)
		code := pageapi.CodeOf(err)
		if started || missing || ctx.Err() != nil || code == pageapi.Unavailable || code == pageapi.OutOfWindow { // the horizon has moved on
			return err // which says nothing about the history
		}
		v.Failures = append(v.Failures, startFailures(err)...)
		err = nil
	}
	v.Seconds = time.Since(began).Seconds()
	err = errors.Join(err, p.print(w, v, func(w io.Writer) error { return printProved(w, v) }))
	if n := len(v.Failures); n > 0 {
		err = errors.Join(verifyError{fmt.Errorf("found %s as of %s", count(n, "problem"), v.LSN)}, err)
	} else if n := len(v.Skipped); n > 0 { // neither a proof nor a fault of the history, so the cluster records nothing
		return errors.Join(fmt.Errorf("the proof is incomplete: %s of the sample could not be checked on this machine; the rest passed", count(n, "part")), err)
	}
	return errors.Join(err, p.report(ctx, client, began, v))
}

// startFailures describes why there is no clone. After known damage, no start was attempted.
func startFailures(err error) (failures []string) {
	damage, known := errors.AsType[*datadir.DamagedError](err)
	if !known {
		return []string{"could not start a server: " + err.Error()}
	}
	for _, relation := range damage.Relations {
		failures = append(failures, "known damage: "+relation.String())
	}
	return failures
}

// prepareBackup waits for the replay up to the target, or up to the end if the moment is to be random. A loss on the way is
// a failed proof.
func (p *proof) prepareBackup(ctx context.Context, client *pageapi.Client, pool *clone.Pool) error {
	// The temporary node runs as this account, but has no files that are worth protecting from the clone.
	if account, err := user.Current(); err == nil && account.Uid != "0" && account.Username != link.ServiceAccount {
		pool.Like.NodeAccount = true
	}
	if err := p.backup.CheckIntact(); err != nil && !p.at.HasPoint() {
		return verifyError{err}
	}
	point, err := p.backup.Resolve(ctx, p.targets(client, "prove"), p.at.Spec)
	if _, lost := errors.AsType[fromstore.LossError](err); lost {
		return verifyError{err}
	}
	if err == nil && !p.at.HasPoint() {
		p.latest = new(point.Position())
	}
	return err
}

// moment is the target, or a random one of the lineage. It fails where this machine can't start a server, which says nothing about the history.
func (p *proof) moment(ctx context.Context, client *pageapi.Client, pool *clone.Pool, random *rand.Rand) (pos pageapi.Position, err error) {
	wanted, err := p.at.Parse()
	if err != nil {
		return pos, err
	}
	short, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	info, err := sources.Info(short, client)
	if err != nil {
		return pos, err
	}
	for _, b := range info.Branches {
		if b.Number != wanted.Branch && (wanted.Branch != 0 || b.Alias != "main") {
			continue
		}
		if err := pool.Ready(ctx, pg.Major(b.Major)); err != nil {
			return pos, err
		}
		from, to := max(b.OldestLsn, b.PlannedLsn, b.HorizonLsn), b.NewestLsn
		if p.at.HasPoint() {
			return p.targets(client, "prove").Readable(ctx, p.at.Spec)
		}
		if from == 0 || from > to {
			return pos, fmt.Errorf(`lineage %d is not recoverable yet; run "everpage status" to see the progress of the import`, b.Number)
		}
		at := target.Spec{LSN: prove.Moment(random, pg.LSN(from), pg.LSN(to)).String(), Branch: fmt.Sprint(b.Number)}
		return p.targets(client, "prove").Readable(ctx, at)
	}
	if len(info.Branches) == 0 {
		return pos, errors.New(`the cluster has no history yet; run "everpage attach CONNINFO" to attach a primary`)
	}
	return pos, fmt.Errorf(`lineage %s does not exist; run "everpage info" to see the lineages`, cmp.Or(p.at.Branch, "main"))
}

// check looks at a server that was started.
func (p *proof) check(ctx context.Context, server *clone.Clone, config *pgconn.Config, random *rand.Rand, v *proved) error {
	progress := newProgress(os.Stderr, p.quiet)
	defer progress.Done()
	connect := func(ctx context.Context, database string) (*pgconn.PgConn, error) {
		c := config.Copy()
		c.Database = cmp.Or(database, c.Database)
		c.RuntimeParams["session_replication_role"] = "replica" // no event triggers
		return pgconn.ConnectConfig(ctx, c)
	}
	v.SortOrder, v.Unsorted = server.SortOrder, server.Unsorted
	res, err := prove.Check(ctx, connect, prove.Options{
		Rand: random, Bytes: p.sample, Time: p.duration, Unsorted: server.Hides,
		Step: func(done, total int64) { progress.Show("checking", done, total, "") },
	})
	if err != nil {
		return err
	}
	v.Relations, v.Bytes, v.Skipped, v.Failures = res.Relations, res.Bytes, append(v.Skipped, res.Skipped...), append(v.Failures, res.Failures...)
	v.Total = res.Total
	if p.query == "" {
		return nil
	}
	conn, err := pgconn.ConnectConfig(ctx, session.ForQuery(config, p.database))
	if session.Unsupported(err) {
		v.Skipped = append(v.Skipped, "the query in "+prove.SkippedDatabase(p.database, err))
		return nil
	}
	if err != nil {
		v.Failures = append(v.Failures, fmt.Sprintf("database %s: %v", p.database, err))
		return ctx.Err()
	}
	defer conn.Close(ctx)
	if failure, err := prove.Ask(ctx, conn, p.query); err != nil {
		v.Skipped = append(v.Skipped, session.Display(ctx, conn, "the query: "+err.Error()))
	} else if failure != "" {
		v.Failures = append(v.Failures, session.Display(ctx, conn, failure))
	}
	return ctx.Err()
}

// excuseOutages turns an I/O error into a skipped check, unless the page server says that the page is damaged.
func (p *proof) excuseOutages(ctx context.Context, client *pageapi.Client, at pageapi.Position, v *proved) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	v.Failures = slices.DeleteFunc(v.Failures, func(failure string) bool {
		fork, blocks := prove.UnreadBlocks(failure)
		if blocks == nil {
			return false
		}
		_, err := client.Pages(ctx, at, fork, blocks, make([]byte, len(blocks)*pg.BlockSize))
		if err != nil && ctx.Err() == nil && pageapi.CodeOf(err) != pageapi.Unavailable {
			return false
		}
		v.Skipped = append(v.Skipped, failure+": timed out waiting for a node")
		return true
	})
}

// report has the cluster keep the result.
func (p *proof) report(ctx context.Context, client *pageapi.Client, began time.Time, v proved) error {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	admin, address, err := client.Admin(ctx)
	if err != nil {
		return err
	}
	_, err = admin.ReportProof(ctx, &pb.ReportProofRequest{Proof: &pb.Proof{
		BeganUs: began.UnixMicro(), Branch: v.Branch, Lsn: uint64(v.LSN), Seconds: v.Seconds, Relations: uint64(v.Relations), Bytes: uint64(v.Bytes), Failure: pg.Text(strings.Join(v.Failures, "\n")),
	}})
	if err != nil {
		return fmt.Errorf("could not record the result in the cluster: %w", pageapi.CallError(address, err))
	}
	return nil
}

func printProved(w io.Writer, v proved) error {
	if v.SortOrder != "" {
		fmt.Fprintf(w, "warning: %s; indexes left out of the sample: %d\n", v.SortOrder, len(v.Unsorted))
	}
	for _, s := range v.Skipped {
		fmt.Fprintln(w, "not checked:", s)
	}
	for _, f := range v.Failures {
		fmt.Fprintln(w, "FAILED:", f)
	}
	checked := values.Size(v.Bytes)
	if v.Total > 0 {
		checked += " of " + values.Size(v.Total)
	}
	pages := "not all pages were read"
	if v.AllRead {
		pages = "all pages were read"
	}
	_, err := fmt.Fprintf(w, "lineage %d as of %s  %s (seed %d): %d relations, %s checked, %s, %.1f s; %s\n",
		v.Branch, v.LSN, v.Time, v.Seed, v.Relations, checked, count(len(v.Failures), "problem"), v.Seconds, pages)
	return err
}

// proofView is the newest proof as info shows it.
type proofView struct {
	Began     jsonTime `json:"began"`
	Branch    uint32   `json:"branch"`
	LSN       pg.LSN   `json:"lsn"`
	Seconds   float64  `json:"seconds"`
	Relations uint64   `json:"relations"`
	Bytes     uint64   `json:"bytes"`
	By        string   `json:"by"`
	Failure   string   `json:"failure,omitempty"`
}

func proofOf(p *pb.Proof) *proofView {
	if p == nil {
		return nil
	}
	return &proofView{jsonTime(pg.TimestampOf(time.UnixMicro(p.BeganUs))), p.Branch, pg.LSN(p.Lsn), p.Seconds, p.Relations, p.Bytes, p.By, p.Failure}
}

func (p *proofView) String() string {
	found := "passed"
	if p.Failure != "" {
		found = "FAILED: " + strings.ReplaceAll(p.Failure, "\n", "; ")
	}
	return fmt.Sprintf("last proof: %s, by %s, lineage %d as of %s, %d relations, %s, %.1f s: %s",
		values.Time(pg.Timestamp(p.Began)), p.By, p.Branch, p.LSN, p.Relations, values.Size(p.Bytes), p.Seconds, found)
}
