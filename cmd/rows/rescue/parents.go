package rescue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// parent is a table that a foreign key of the target, or of another parent, refers to.
type parent struct {
	table               // in the destination
	file         string // its storage, as filesOf returns it
	key, foreign string // the column lists of the foreign key
	keyArray     string // the names in key, as an array constant
	candidates   string // a temporary table with the referenced rows of the source that may have given up their keys
	job          *job   // that fills it, or nil
}

// filesOf is an expression that changes when table c is truncated, rewritten or created again.
const filesOf = "greatest(c.relfilenode, (SELECT min(pg_relation_filenode(relid)) FROM pg_partition_tree(c.oid)))"

// parents returns the tables that some columns of a table refer to, if their keys may belong to other rows than in the
// source.
func (a *appender) parents(ctx context.Context, oid string, columns []column) (list []parent, err error) {
	rows, err := session.Query(ctx, a.conn, `SELECT c.oid, nspname, relname, relkind = 'p', `+filesOf+`, key, referring,
			has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid), key_array, k.oid
		FROM pg_constraint k JOIN pg_class c ON c.oid = confrelid JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (
			SELECT string_agg('p.' || quote_ident(p.attname), ', '), string_agg('s.' || quote_ident(s.attname), ', '), array_agg(s.attname), array_agg(p.attname)
			FROM unnest(confkey, conkey) u (pk, fk) JOIN pg_attribute p ON (p.attrelid, p.attnum) = (confrelid, pk)
				JOIN pg_attribute s ON (s.attrelid, s.attnum) = (conrelid, fk)) x (key, referring, columns, key_array)
		WHERE conrelid = $1::oid AND columns <@ ARRAY[`+sqlscript.Literals(rawNames(columns))+`]::name[]
			AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = k.conparentid AND conrelid = k.conrelid) ORDER BY k.oid`, oid)
	for _, r := range rows {
		p := parent{table: table{oid: r[0], schema: r[1], name: r[2], partitioned: r[3] == "t"}, file: r[4], key: r[5], foreign: r[6], keyArray: r[8]}
		p.candidates = "pg_temp.everpage_parents_" + r[9]
		if i := slices.IndexFunc(a.batch, func(j *job) bool { return j.target() == p.quoted() }); i >= 0 {
			p.job = a.batch[i]
		}
		switch {
		case a.follows(p.job) && p.job.result.Skipped+p.job.result.Present == 0: // the batch has added all of its old rows
		case r[7] != "t" || !a.mayCompare:
			a.note("this role cannot check whether the referenced rows of " + p.quoted() + " are still the same")
		default:
			if hasRows, err := a.exists(ctx, rowsOf(p.quoted(), p.partitioned)); err != nil {
				return nil, err
			} else if hasRows || a.follows(p.job) {
				list = append(list, p)
			}
		}
	}
	return list, err
}

// follows reports whether another job of the batch has already run.
func (j *job) follows(other *job) bool {
	return other != nil && slices.Index(j.batch, other) < slices.Index(j.batch, j)
}

// removeDependents deletes the staged rows whose parent is in conflict.
func (a *appender) removeDependents(ctx context.Context, parents []parent) error {
	descend, search := "false", &ancestry{appender: a}
	for _, p := range parents {
		if p.oid == a.oid {
			descend += fmt.Sprintf(" OR (%s) = (%s)", p.foreign, p.key)
		}
		if err := search.add(ctx, p, rowsOf(a.table.quoted(), a.table.partitioned)); err != nil {
			return fmt.Errorf("could not compare the referenced rows of %s: %w", p.quoted(), err)
		}
	}
	if err := search.propagate(ctx); err != nil || len(search.tables) == 0 {
		return err
	}
	for _, p := range parents {
		if !slices.Contains(search.tables, p.candidates) {
			continue
		}
		dependents := fmt.Sprintf("SELECT s.ctid FROM %s s WHERE %s", staged, p.inConflict())
		rows, err := a.count(ctx, fmt.Sprintf(`WITH RECURSIVE d (id) AS (%s UNION SELECT s.ctid FROM d JOIN %[2]s p ON p.ctid = d.id JOIN %[2]s s ON %s)
			DELETE FROM %[2]s WHERE ctid IN (TABLE d)`, dependents, staged, descend))
		switch text := fmt.Sprintf("%d rescued rows of %s depend on rows of %s that are different now%s", rows, a.target(), p.quoted(), search.advice); {
		case err != nil:
			return err
		case rows == 0:
		case a.SkipConflicts:
			a.note(text + "; they were skipped")
		default:
			return fmt.Errorf("%s, so nothing was written: --skip-conflicts adds the others; without --append and --as all rows go into a new table", text)
		}
	}
	return session.Exec(ctx, a.conn, "DROP TABLE "+strings.Join(search.tables, ", "))
}

// inConflict tests whether row s refers to a row in conflict.
func (p parent) inConflict() string {
	return fmt.Sprintf("(%s) IN (SELECT %s FROM %s p WHERE everpage_conflict)", p.foreign, p.key, p.candidates)
}

// ancestry finds the referenced rows that are in conflict: those that gave up their keys to rows that differ, or that
// refer to rows in conflict.
type ancestry struct {
	*appender
	tables  []string // the candidates of each foreign key
	updates []string // that pass conflicts from one of them to another
	advice  string
}

func (a *ancestry) propagate(ctx context.Context) error {
	for i, idle := 0, 0; idle < len(a.updates); i++ {
		rows, err := a.count(ctx, a.updates[i%len(a.updates)])
		if idle++; err != nil {
			return err
		} else if rows > 0 {
			idle = 0
		}
	}
	return nil
}

// add stages the candidates of a parent and of its ancestors, unless the source has no such table or key. children is
// the source's FROM item for the referring rows. All rows are candidates if the history is gone, or if it does not know
// the storage of a table that is in the batch or has new storage.
func (a *ancestry) add(ctx context.Context, p parent, children string) error {
	if slices.Contains(a.tables, p.candidates) {
		return nil
	}
	name := p.quoted()
	if p.job != nil {
		name = p.job.table.quoted()
	}
	found, err := session.Query(ctx, a.source.conn, `SELECT c.oid, relkind = 'p', `+filesOf+` FROM pg_class c WHERE oid = to_regclass($1) AND relpersistence = 'p'
		AND $2::name[] <@ ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid)`, name, p.keyArray)
	if err != nil || len(found) == 0 {
		return err
	}
	old, err := columnsOf(ctx, a.source.conn, found[0][0])
	if err != nil {
		return err
	}
	today, err := columnsOf(ctx, a.conn, p.oid)
	if err != nil {
		return err
	}
	common := slices.DeleteFunc(today, func(c column) bool { return !slices.ContainsFunc(old, func(o column) bool { return o.name == c.name }) })
	if err := session.Exec(ctx, a.conn, fmt.Sprintf("CREATE TEMPORARY TABLE %s (%s, everpage_conflict boolean)", p.candidates, definitions(common))); err != nil {
		return err
	}
	a.tables = append(a.tables, p.candidates)
	former, referred := rowsOf(name, found[0][1] == "t"), fmt.Sprintf("(%s) IN (SELECT %s FROM %s s)", p.key, p.foreign, children)
	differing, err := a.stageCandidates(ctx, p, common, former+" p WHERE "+referred)
	if err != nil {
		return err
	}
	ancestors, err := a.parents(ctx, p.oid, common)
	if err != nil || differing == 0 && len(ancestors) == 0 {
		return err
	}
	if name == p.quoted() {
		v, err := a.findVacancies(ctx, found[0][0], p.keyArray, referred)
		switch {
		case err != nil:
		case v.files[p.file], a.TrustKeys, v.files != nil && p.job == nil && found[0][2] == p.file:
			if differing > 0 {
				a.note("referenced rows of " + p.quoted() + " that differ count as updated, unless the history shows that other rows took their keys")
			}
			_, err = a.stageCandidates(ctx, p, common, former+" p WHERE "+cmp.Or(v.condition, "false"))
		case differing > 0:
			a.advice = " (" + trustAdvice + ")"
		}
		if err != nil {
			return err
		}
	}
	if equal, err := a.exists(ctx, p.candidates+" WHERE everpage_conflict IS NULL"); err != nil || !equal {
		return err
	}
	for _, g := range ancestors {
		if err := a.add(ctx, g, former); err != nil {
			return fmt.Errorf("table %s: %w", g.quoted(), err)
		} else if slices.Contains(a.tables, g.candidates) {
			a.updates = append(a.updates, fmt.Sprintf("UPDATE %s s SET everpage_conflict = true WHERE everpage_conflict IS NULL AND %s", p.candidates, g.inConflict()))
		}
	}
	return nil
}

// stageCandidates replaces the candidates with rows of the source, and marks and counts those that differ now.
func (a *ancestry) stageCandidates(ctx context.Context, p parent, columns []column, from string) (int64, error) {
	if err := session.Exec(ctx, a.conn, "TRUNCATE "+p.candidates); err != nil {
		return 0, err
	}
	list := strings.Join(names(columns), ", ")
	err := a.onRows(ctx, func() error {
		return a.source.reading(ctx, &table{userPath: true}, func() error {
			_, err := a.sink.copy(ctx, p.candidates, names(columns), "SELECT "+list+" FROM "+from)
			return err
		})
	})
	missing := func(values string) string {
		return fmt.Sprintf("NOT EXISTS (SELECT FROM (SELECT %[1]s FROM %s p) t WHERE ROW(t.*) = ROW(%[1]s))", values, rowsOf(p.quoted(), p.partitioned))
	}
	if err == nil && !a.follows(p.job) { // a missing parent may still come; if not, the foreign key fails
		_, err = a.count(ctx, fmt.Sprintf("DELETE FROM %s p WHERE %s", p.candidates, missing(p.key)))
	}
	if err != nil {
		return 0, err
	}
	row := p.key + ", ROW(p." + strings.Join(names(columns), ", p.") + ")::pg_catalog.text"
	differing, err := a.count(ctx, fmt.Sprintf("UPDATE %s p SET everpage_conflict = true WHERE %s", p.candidates, missing(row)))
	if err != nil {
		return 0, err
	}
	return differing, session.Exec(ctx, a.conn, "ANALYZE "+p.candidates+" (everpage_conflict)")
}
