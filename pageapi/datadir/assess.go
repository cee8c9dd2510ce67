package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file works out what zeroed pages mean to a user: whose they are, what is lost with them, and which statements make
// the database consistent again. It reads the catalogs as the server will find them, with zeros for their own lost pages.
// Where they no longer tell, it advises rebuilding all indexes of the database.

// Assess describes the zeroing of pages in a directory that is otherwise left as it is. Its steps therefore also replace
// the visibility maps of the tables.
func Assess(ctx context.Context, pages pgcatalog.Pages, at pg.LSN, c *pgcatalog.Cluster, lost *Losses) (*Salvage, error) {
	a := newAssessment(pages, at, c, lost)
	if err := a.run(ctx); err != nil {
		return nil, err
	}
	return &a.report, nil
}

type assessment struct {
	pages   *zeroedCatalogs
	at      pg.LSN
	cluster *pgcatalog.Cluster
	lost    *Losses
	// invalidate marks indexes invalid. It is nil if no intact page may change.
	invalidate func(ctx context.Context, classes *pgcatalog.Classes, indexes []pg.Oid, intact bool) error

	report Salvage
	steps  [stages][]SalvageStep
}

// stage orders the steps. Each needs what the earlier ones have mended.
type stage int

const (
	systemIndexes stage = iota // including those of TOAST tables
	userIndexes
	rewrites
	stages
)

func newAssessment(pages pgcatalog.Pages, at pg.LSN, c *pgcatalog.Cluster, lost *Losses) *assessment {
	return &assessment{
		pages: &zeroedCatalogs{Pages: pages, lost: lost}, at: at, cluster: c, lost: lost,
		report: Salvage{Pages: lost.Pages(), Adjusted: []ForkBlocks{}, Indexes: []StaleIndex{}, Steps: []SalvageStep{}, Warnings: []string{}},
	}
}

// zeroedCatalogs reads zeros for lost pages. It remembers a failed read, so that an outage is not taken for a damaged catalog.
type zeroedCatalogs struct {
	pgcatalog.Pages
	lost    *Losses
	failure error
}

func (z *zeroedCatalogs) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	err := zeroing{z.Pages, z.lost}.ReadBlocks(ctx, fork, first, at, dst)
	z.failure = cmp.Or(z.failure, err)
	return err
}

func (a *assessment) run(ctx context.Context) error {
	byDatabase := map[pg.Oid][]pg.RelFork{}
	for _, fork := range a.lost.Forks() {
		byDatabase[fork.DB] = append(byDatabase[fork.DB], fork)
	}
	for _, db := range slices.Sorted(maps.Keys(byDatabase)) {
		a.database(ctx, db, byDatabase[db])
		if a.pages.failure != nil {
			return fmt.Errorf("could not read the catalogs: %w", a.pages.failure)
		}
	}
	a.report.Steps = append(a.report.Steps, slices.Concat(a.steps[:]...)...)
	return nil
}

// database assesses forks of one database, or with 0 the shared ones.
func (a *assessment) database(ctx context.Context, db pg.Oid, forks []pg.RelFork) {
	classes, err := a.classes(ctx, db)
	if err != nil {
		for _, fork := range forks {
			a.list(fork, nil, "unknown; "+catalogAdvice)
		}
		a.warn(fmt.Sprintf("the catalogs of the database with OID %d cannot be read (%v), so its indexes are not listed: "+
			"if it accepts connections, run REINDEX SYSTEM and REINDEX DATABASE there", db, err))
		a.warn(systemIndexAdvice)
		return
	}
	complete := true
	for _, fork := range forks {
		class := classes.Of(fork.RelFileLocator)
		a.list(fork, class, effectOf(classes, class, fork.Fork))
		switch {
		case fork.Fork == pg.VMFork:
		case class == nil: // unless its row is lost, a transaction that has not committed created it
			complete = complete && a.lost.Cause(pg.RelFork{RelFileLocator: classes.File()}) == nil
		case class.Index:
			a.rebuild(ctx, classes, class)
		default:
			listed := a.table(ctx, classes, class)
			complete = complete && listed
		}
	}
	name := classes.Database()
	if !complete {
		a.warn(fmt.Sprintf("the catalogs of database %q are damaged, so the list of its indexes may be incomplete, and %s", name, catalogAdvice))
		a.warn(systemIndexAdvice)
		a.step(systemIndexes, name, strings.TrimSpace("REINDEX SYSTEM "+sqlName(name)))
		a.step(userIndexes, name, strings.TrimSpace("REINDEX DATABASE "+sqlName(name)))
	}
	if name == "template0" {
		a.warn("template0 accepts connections only after ALTER DATABASE template0 ALLOW_CONNECTIONS true")
	}
}

const catalogAdvice = "the database may be unusable, even for a login: an earlier target or another backup from before the damage " +
	"is the better way; otherwise dump what can be read into a new cluster"

const systemIndexAdvice = "until the indexes of the catalogs are rebuilt, connect with PGOPTIONS='-c ignore_system_indexes=on'"

// classes reads pg_class of a database. That of any database describes the shared catalogs.
func (a *assessment) classes(ctx context.Context, db pg.Oid) (*pgcatalog.Classes, error) {
	if db != 0 {
		return pgcatalog.ReadClasses(ctx, a.pages, a.at, a.cluster, db)
	}
	for _, d := range a.cluster.Databases {
		classes, err := pgcatalog.ReadClasses(ctx, a.pages, a.at, a.cluster, d.DB)
		if err == nil && classes.Database() != "template0" {
			return classes, nil
		}
	}
	return nil, errors.New("no database has a readable pg_class")
}

func (a *assessment) list(fork pg.RelFork, class *pgcatalog.Class, effect string) {
	r := ZeroedRelation{ForkBlocks: forkBlocks(a.cluster.Major, fork, a.lost.Blocks(fork)), Effect: effect, Cause: a.lost.Cause(fork).Error()}
	if class != nil {
		r.Name, r.Kind = class.Name.String(), class.Kind
	}
	a.report.Relations = append(a.report.Relations, r)
}

func effectOf(classes *pgcatalog.Classes, class *pgcatalog.Class, fork pg.ForkNumber) string {
	switch {
	case fork == pg.VMFork:
		return "no rows are lost; VACUUM rebuilds the visibility map"
	case class == nil:
		return "unknown: no visible row of pg_class has this file"
	case class.Index:
		return "no rows are lost"
	case class.Kind == "sequence":
		return "its position is lost: create it again, starting above the highest value in use"
	case class.Kind == "materialized view":
		return "rows are missing until REFRESH MATERIALIZED VIEW"
	}
	if owner := classes.ToastOwner(class.Oid); owner != nil {
		return fmt.Sprintf("long values of %s are lost, and reading them fails: overwrite them or delete their rows", owner.Name)
	}
	if class.Oid < pg.FirstNormalOid {
		return "rows of a system catalog are lost, so objects may be missing, and " + catalogAdvice
	}
	return "the rows in these blocks are lost, and foreign keys may refer to them"
}

// table adds the steps for a relation that has lost rows, and reports whether the indexes of its database are all known.
func (a *assessment) table(ctx context.Context, classes *pgcatalog.Classes, table *pgcatalog.Class) bool {
	indexes, err := classes.IndexesOf(ctx, table.Oid)
	for _, index := range indexes {
		a.rebuild(ctx, classes, index)
	}
	if a.invalidate == nil && table.Kind != "sequence" {
		a.step(rewrites, table.Name.Database, "VACUUM FULL "+sqlName(table.Name.Schema, table.Name.Relation))
	}
	return err == nil && !table.DescribesIndexes()
}

// rebuild lists an index. The server cannot do without those of catalogs and TOAST tables, so they stay valid.
func (a *assessment) rebuild(ctx context.Context, classes *pgcatalog.Classes, index *pgcatalog.Class) {
	stale := StaleIndex{Name: index.Name.String()}
	if slices.ContainsFunc(a.report.Indexes, func(x StaleIndex) bool { return x.Name == stale.Name }) {
		return
	}
	when := userIndexes
	if index.System {
		when = systemIndexes
	} else if a.invalidate != nil {
		intact := !slices.ContainsFunc(a.lost.Forks(), func(f pg.RelFork) bool { return f.RelFileLocator == index.File })
		stale.Invalid = a.invalidate(ctx, classes, []pg.Oid{index.Oid}, intact) == nil // it fails if its row of pg_index is lost
	}
	if index.Oid < pg.FirstNormalOid {
		a.warn(systemIndexAdvice)
	}
	a.report.Indexes = append(a.report.Indexes, stale)
	a.step(when, index.Name.Database, "REINDEX INDEX "+sqlName(index.Name.Schema, index.Name.Relation))
}

func (a *assessment) step(when stage, database, sql string) {
	a.steps[when] = append(a.steps[when], SalvageStep{database, sql})
}

func (a *assessment) warn(text string) {
	if !slices.Contains(a.report.Warnings, text) {
		a.report.Warnings = append(a.report.Warnings, text)
	}
}

// sqlName joins the known parts of a name. It quotes each, since any could be a keyword.
func sqlName(parts ...string) string {
	var quoted []string
	for _, part := range parts {
		if part != "" {
			quoted = append(quoted, pgcatalog.Quote(part))
		}
	}
	return strings.Join(quoted, ".")
}
