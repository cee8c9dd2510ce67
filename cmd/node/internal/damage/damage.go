// Package damage tracks the relations that have unreadable pages, and starts a replay of the WAL once this release can
// redo records that an older one could not.
package damage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/peer"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/redo"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Options say what an inspector works with.
type Options struct {
	Cluster  *cluster.Cluster
	Store    *chunk.Store
	Peers    *peer.Peers
	Follower *follow.Follower
	Connect  func() (*pageapi.Client, error) // to the pages of the source, which have the names of relations
	Log      *slog.Logger
	Duties   *duty.Board
}

// Relation is a relation fork that can't be read whole. Pages of SLRUs stand as one of tablespace 0.
type Relation struct {
	pg.RelFork
	Path   string // below PGDATA
	Name   string // as pgcatalog.Named describes it, "" if the catalog doesn't tell
	Pages  int    // that can't be read, of the shards that this node keeps
	Since  pg.LSN // of the oldest damage that still counts
	Reason string
}

// String names the relation as administrators know it.
func (r Relation) String() string {
	name := r.Path
	if r.Name != "" {
		name = r.Name + " (" + r.Path + ")"
	}
	return fmt.Sprintf("%s: %d pages cannot be read since %s: %s", name, r.Pages, r.Since, r.Reason)
}

// Report is the result of an inspection of this node's shards.
type Report struct {
	Relations []Relation
	Partial   bool // the inspection failed or stopped at maxRelations, so other relations may be damaged too
}

// Inspector looks for damage from time to time.
type Inspector struct {
	opt Options

	mu        sync.Mutex
	inspected uint32 // the lineage that found describes; 0 before the first inspection
	found     Report
}

// New looks at nothing until it runs.
func New(opt Options) *Inspector { return &Inspector{opt: opt} }

const (
	lookEvery = 30 * time.Second
	// lookShare bounds the part of its time that looking takes.
	lookShare = 20
	// maxRelations limits the relations in a report.
	maxRelations = 200
	nameWait     = 10 * time.Second

	inspection = "finding and repairing unreadable pages" // the duty's name
)

// Run looks for damage, tells of what is new, and has WAL read again where that helps, until ctx ends.
func (i *Inspector) Run(ctx context.Context) error {
	told := map[pg.RelFork]pg.LSN{}
	wait := time.Second // soon after a start: a new release may repair what an older one left
	for retry.Sleep(ctx, wait) == nil {
		began := time.Now()
		var err error
		if i.opt.Cluster.IsLeader() {
			_, err = i.Repair(ctx, false)
		}
		report, lookErr := i.Look(ctx)
		i.opt.Duties.Report(duty.Housekeeping, inspection, errors.Join(err, lookErr))
		for _, r := range report.Relations {
			if told[r.RelFork] != r.Since {
				told[r.RelFork] = r.Since
				i.opt.Log.Warn("some pages of a relation cannot be read", "relation", r.Path, "name", r.Name, "pages", r.Pages, "since", r.Since, "reason", r.Reason)
			}
		}
		wait = max(i.opt.Duties.Scale(lookEvery), lookShare*time.Since(began))
	}
	return ctx.Err()
}

// Found returns the report of the last inspection. The caller must not modify it.
func (i *Inspector) Found() Report {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.found
}

// Known is like Found, but inspects the main lineage first if that has not happened since the node started. Otherwise
// the empty list of a new or restarted node would pass for the absence of damage.
func (i *Inspector) Known(ctx context.Context) Report {
	i.mu.Lock()
	inspected := i.inspected
	i.mu.Unlock()
	if inspected != i.opt.Cluster.State().MainBranch() {
		if _, err := i.Look(ctx); err != nil && ctx.Err() == nil {
			i.opt.Duties.Report(duty.Housekeeping, inspection, err)
		}
	}
	return i.Found()
}

// Name returns the name that the last inspection found for a relation, or "". It makes no request.
func (i *Inspector) Name(fork pg.RelFork) string {
	for _, r := range i.Found().Relations {
		if r.RelFork == fork {
			return r.Name
		}
	}
	return ""
}

// Look lists the relations that have unreadable pages at main's newest LSN. With an error, it returns those found until then.
func (i *Inspector) Look(ctx context.Context) (Report, error) {
	branch := i.opt.Cluster.State().MainBranch()
	p, ok := i.opt.Store.Progress(branch)
	if !ok || p.Consistent == 0 {
		return Report{}, nil
	}
	report, err := collect(func(visit func(*chunk.DamagedError) error) error {
		return i.opt.Store.DamagedPages(ctx, branch, p.Readable, visit)
	})
	i.name(ctx, pageapi.Position{Branch: branch, LSN: p.Readable}, report.Relations)
	if ctx.Err() != nil {
		return Report{Partial: true}, ctx.Err() // the previous report stays
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.inspected = branch
	i.found = report
	return report, err
}

var errTooMany = errors.New("too many damaged relations")

// collect groups the damaged pages that scan visits by their relation forks.
func collect(scan func(visit func(*chunk.DamagedError) error) error) (Report, error) {
	byFork := map[pg.RelFork]*Relation{}
	err := scan(func(e *chunk.DamagedError) error {
		r := byFork[e.Key.RelFork]
		if r == nil {
			if len(byFork) == maxRelations {
				return errTooMany
			}
			r = &Relation{RelFork: e.Key.RelFork, Since: e.LSN, Reason: e.Reason}
			byFork[e.Key.RelFork] = r
		}
		r.Pages++
		if e.LSN < r.Since {
			r.Since, r.Reason = e.LSN, e.Reason
		}
		return nil
	})
	report := Report{Partial: err != nil}
	for _, r := range byFork {
		report.Relations = append(report.Relations, *r)
	}
	slices.SortFunc(report.Relations, func(a, b Relation) int {
		return pg.PageKey{RelFork: a.RelFork}.Compare(pg.PageKey{RelFork: b.RelFork})
	})
	if errors.Is(err, errTooMany) {
		return report, nil
	}
	return report, err
}

// name fills in paths and names. Where the catalog can't be read the paths must do.
func (i *Inspector) name(ctx context.Context, at pageapi.Position, list []Relation) {
	if len(list) == 0 {
		return
	}
	major := i.opt.Cluster.State().SystemOf(0).Major
	for k := range list {
		r := &list[k]
		if s, ok := (pg.PageKey{RelFork: r.RelFork}).SLRU(); ok {
			r.Path = s.Dir()
			continue
		}
		r.Path = major.RelationPath(r.RelFork, 0)
	}
	ctx, cancel := context.WithTimeout(ctx, nameWait)
	defer cancel()
	client, err := i.opt.Connect()
	if err != nil {
		return
	}
	defer client.Close()
	catalogs, at, err := client.Catalogs(ctx, at)
	if err != nil {
		return
	}
	names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(catalogs), at.LSN)
	if err != nil {
		return
	}
	for k := range list {
		if named, ok, err := names.Of(ctx, list[k].RelFileLocator); ok && err == nil {
			list[k].Name = named.Describe()
		}
	}
}

// Repair has main's WAL read again from the first record on whose effects beside pages a node of an older release could not tell, if all nodes run this one: from is that LSN, 0 if
// there is nothing to repair. Pages need no repair: they are made of the records that they keep, as soon as a release knows those.
func (i *Inspector) Repair(ctx context.Context, dryRun bool) (from pg.LSN, err error) {
	s := i.opt.Cluster.State()
	branch := s.MainBranch()
	p, ok := i.opt.Store.Progress(branch)
	if !ok || p.Consistent == 0 || s.Beginning() {
		return 0, nil
	}
	if start, held := p.RereadFrom(); held && p.Unredone.Version < redo.Version {
		from = start
	}
	others := i.opt.Peers.Progress(ctx, i.opt.Cluster)
	var waiting []string
	for _, x := range s.Nodes {
		if x.ID == i.opt.Cluster.ID() {
			continue
		}
		o := others[x.ID]
		if o == nil || o.RedoVersion < redo.Version {
			waiting = append(waiting, x.Name)
		}
		for _, b := range o.GetBranches() {
			if b.Branch == branch && b.UnredoneStart != 0 && b.UnredoneVersion < redo.Version && (from == 0 || pg.LSN(b.UnredoneStart) < from) {
				from = pg.LSN(b.UnredoneStart)
			}
		}
	}
	if from == 0 || dryRun {
		return from, nil
	}
	if len(waiting) > 0 {
		return from, follow.StateErrorf("records from %s on can now be redone, but node %s is unreachable or runs an older release; "+
			"start all nodes with this release", from, waiting[0])
	}
	return from, i.opt.Follower.Reread(ctx, from)
}
