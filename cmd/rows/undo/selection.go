package undo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file implements Options.Tables, Options.Where and Options.Related.

const notSelected = "not selected"

type tableID struct{ database, oid pg.Oid }

func idOf(t *rowchange.Table) tableID { return tableID{t.DatabaseOID, t.OID} }

func nameOf(r *pgcatalog.Relation) string {
	return pgcatalog.RelName{Schema: r.Schema, Relation: r.Name}.String()
}

func (p *Plan) selectsTable(t *rowchange.Table) bool {
	return p.selected == nil || p.selected[idOf(t)] != ""
}

func (p *Plan) selectsName(name string) bool {
	return p.selected == nil || slices.Contains(slices.Collect(maps.Values(p.selected)), name)
}

// selects reports whether a table of the plan's database is selected.
func (p *Plan) selects(oid pg.Oid) bool {
	return p.selected == nil || p.selected[tableID{p.databaseOID, oid}] != ""
}

func (b *batch) leftOut(rows int64) LeftOut {
	return LeftOut{Table: b.table.String(), Rows: rows, Reason: notSelected}
}

func (p *Plan) namesAt(ctx context.Context, lsn pg.LSN) (*pgcatalog.Names, error) {
	return pgcatalog.OpenNames(ctx, datadir.CatalogSource(p.Source.Pages.Past(p.Now.Branch)), lsn)
}

// lookUpTables selects the tables that had the given names before or after the transactions, or else have them now.
func (p *Plan) lookUpTables(ctx context.Context) error {
	if len(p.Tables) == 0 {
		return nil
	}
	p.selected = map[tableID]string{}
	moments := []pg.LSN{p.Set.First().Start, p.Set.Last().End, p.Now.LSN}
	catalogs := make([]*pgcatalog.Names, len(moments))
	for _, name := range p.Tables {
		var missing error
		found := false
		for i := 0; i < 2 || i == 2 && !found; i++ {
			spelled, err := p.Source.Spell(ctx, name, pageapi.Position{Branch: p.Now.Branch, LSN: moments[i]})
			if err == nil && catalogs[i] == nil {
				catalogs[i], err = p.namesAt(ctx, moments[i])
			}
			if err != nil {
				return err
			}
			named, err := catalogs[i].Lookup(ctx, spelled)
			if errors.Is(err, pgcatalog.ErrNoRelation) {
				missing = err
				continue
			} else if err != nil {
				return err
			}
			if err := p.useDatabase(named.File.DB, catalogs[i].Databases()[named.File.DB]); err != nil {
				return err
			}
			if named.Schema == "pg_catalog" {
				return pageapi.Errorf(pageapi.Invalid, "%s is a system catalog, whose rows are not compared", name)
			}
			found, p.selected[tableID{p.databaseOID, named.Oid}] = true, name.String()
		}
		if !found {
			return missing
		}
	}
	for _, lsn := range moments[:2] {
		relations, err := p.relationsAt(ctx, lsn)
		if err != nil {
			return err
		}
		var under func(pg.Oid) bool
		under = func(oid pg.Oid) bool {
			r := relations[oid]
			return r != nil && (p.selects(oid) || under(r.Parent) || slices.ContainsFunc(r.Inherits, under))
		}
		for oid, r := range relations {
			if !under(oid) {
				continue
			} else if !slices.Contains([]byte("rpmf"), r.Kind) {
				return pageapi.Errorf(pageapi.Invalid, "%s is not a table or materialized view; for a view, name one of its tables", nameOf(r))
			}
			p.selected[tableID{p.databaseOID, oid}] = nameOf(r)
		}
	}
	return nil
}

// role is why a table is part of the program.
type role int

const (
	roleNone   role = iota
	roleParent      // its rows are not written, but tell whether a key still stands for the same row
	roleTarget
)

// link is a foreign key between the tables of two steps.
type link struct {
	*constraint
	from, to *step
}

func (all steps) links() (links []link) {
	for _, s := range all {
		for _, k := range s.foreignKeys {
			if k.parent.root == "" || k.child.root != s.now.oid {
				continue
			}
			if i := slices.IndexFunc(all, func(s *step) bool { return s.now.oid == k.parent.root }); i >= 0 {
				links = append(links, link{k, s, all[i]})
			}
		}
	}
	return links
}

// assignRoles extends the selected tables along foreign keys.
func (all steps) assignRoles(related bool) {
	links := all.links()
	spread := func(r role, reached func(link) (*step, bool)) {
		for again := true; again; {
			again = false
			for _, l := range links {
				if s, ok := reached(l); ok && s.role == roleNone {
					s.role, again = r, true
				}
			}
		}
	}
	ancestors := roleParent
	if related {
		ancestors = roleTarget
		spread(roleTarget, func(l link) (*step, bool) { return l.from, l.to.role != roleNone })
	}
	spread(ancestors, func(l link) (*step, bool) {
		return l.to, l.from.role != roleNone && l.restoresParents()
	})
}

// version is the state of a staged row s before or after the transactions.
type version struct {
	exists string
	value  func(column) string
}

var (
	oldVersion = version{"action <> 'd'", func(c column) string {
		return fmt.Sprintf("CASE WHEN %s THEN s.old%[2]s ELSE s.new%[2]s END", changed(c), c.slot)
	}}
	newVersion = version{"action <> 'i'", field("s.new")}
)

// stagedAs is a query for a version of the staged rows s that meet a condition, with the table's column names.
func (s *step) stagedAs(v version, condition string) string {
	list := each(s.now.columns, func(c column) string { return c.typed(v.value(c)) + " AS " + c.quoted() })
	return fmt.Sprintf("SELECT %s FROM %s s WHERE %s", commas(append(list, "n AS "+rowNumber)...), s.staged, allOf(v.exists, condition))
}

// stagedKeys is a subquery for the keys of stagedAs.
func (s *step) stagedKeys(d side, v version, condition string) string {
	return fmt.Sprintf("(SELECT %s AS n, %s FROM (%s) x WHERE %s)", rowNumber, d.keyList(), s.stagedAs(v, condition), allOf(d.bound))
}

// undecided is the refusal, as an expression, of a row for which the condition cannot be evaluated.
var undecided = misfitReason("--where reads a value that the current type cannot hold").sql()

// filter deselects the rows for which a condition held neither before nor after the transactions. A row is a conflict
// if the condition reads a column whose value did not fit.
func (s *step) filter(condition string) string {
	list := slices.Concat(each(s.columns(column.known), column.quoted), s.now.virtual, []string{rowNumber})
	matching := func(rows string) string {
		return fmt.Sprintf("SELECT %s AS n FROM (SELECT %s FROM (%s) x) %s WHERE (%s\n)",
			rowNumber, commas(list...), rows, pgx.Identifier{s.now.relation}.Sanitize(), condition)
	}
	var sql string
	for _, c := range s.columns(func(c column) bool { return c.converted }) {
		// The planner folds the constant only if the condition reads it, also through a whole row or a virtual column.
		probe := version{value: func(other column) string {
			if other.index == c.index {
				return "(1 / 0)::pg_catalog.text"
			}
			return newVersion.value(other)
		}}
		sql += fmt.Sprintf("BEGIN\n    EXECUTE %s;\nEXCEPTION WHEN division_by_zero THEN\n    UPDATE %s SET refusal = %s WHERE selected AND %d = ANY (misfits);\nEND;\n",
			session.Literal("EXPLAIN "+matching(s.stagedAs(probe, ""))), s.staged, undecided, c.index)
	}
	return sql + "EXECUTE " + session.Literal(fmt.Sprintf(`WITH matching AS MATERIALIZED (%s)
UPDATE %s s SET selected = false WHERE NOT EXISTS (SELECT FROM matching WHERE n = s.n) AND refusal::pg_catalog.text IS DISTINCT FROM %s::pg_catalog.text`,
		matching(s.stagedAs(oldVersion, "")+" UNION ALL "+s.stagedAs(newVersion, "")), s.staged, undecided)) + ";\n" + s.selectReplacements()
}

// selectReplacements selects a deleted row together with the row that took its key. Neither can be undone alone.
func (s *step) selectReplacements() string {
	if s.key == nil || !s.has(insertRow) || !s.has(deleteRow) {
		return ""
	}
	key := commas(each(s.columns(s.key.child.covers), func(c column) string { return "coalesce(old" + c.slot + ", new" + c.slot + ")" })...)
	return fmt.Sprintf(`UPDATE %[1]s SET selected = true WHERE n IN (SELECT n FROM (
    SELECT n, selected, pg_catalog.bool_or(selected) OVER (PARTITION BY %[2]s) AS wanted FROM %[1]s WHERE action <> 'u') s
    WHERE wanted AND NOT selected);
`, s.staged, key)
}

// selectRelated selects the rows that depend on the selected ones, and then the parents that all of them need.
func (all steps) selectRelated() string {
	selected := "selected AND refusal::pg_catalog.text IS DISTINCT FROM " + undecided + "::pg_catalog.text"
	var down, up string
	for _, l := range all.links() {
		add := func(s *step, alias, parents, children string) string {
			return fmt.Sprintf("UPDATE %s SET selected = true WHERE n IN (SELECT %s.n FROM %s p JOIN %s c ON %s);\n"+
				"IF FOUND THEN everpage_again := true; %[6]sANALYZE %[1]s (selected); END IF;\n",
				s.staged, alias, parents, children, l.compare("p", "c", l.operators), s.selectReplacements())
		}
		for _, v := range []version{oldVersion, newVersion} {
			down += add(l.from, "c", l.to.stagedKeys(l.parent, v, selected), l.from.stagedKeys(l.child, v, "NOT selected"))
		}
		up += add(l.to, "p", l.to.stagedKeys(l.parent, oldVersion, allOf("NOT selected", l.to.lostKey(l.parent))),
			l.from.stagedKeys(l.child, oldVersion, allOf(selected, l.from.lostKey(l.child))))
	}
	return withoutNestedLoops(untilStable(down) + untilStable(up))
}

// lostKey tests whether the transactions deleted staged row s or changed its key.
func (s *step) lostKey(d side) string {
	return anyOf(append(each(s.columns(d.covers), changed), s.returned.Has("s.n"))...)
}

// restoresParents reports whether the undo returns references together with rows that they referred to.
func (l link) restoresParents() bool {
	return l.from.addsKeys(l.child) && l.to.addsKeys(l.parent)
}

// untilStable repeats statements until none of them sets everpage_again.
func untilStable(statements string) string {
	if statements == "" {
		return ""
	}
	return "LOOP\neverpage_again := false;\n" + statements + "EXIT WHEN NOT everpage_again;\nEND LOOP;\n"
}
