package rescue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
)

// parent is a table that a foreign key of the target refers to.
type parent struct {
	table               // in the destination
	file         string // its storage, as filesOf returns it
	key, foreign string // the column lists of the foreign key
	keyArray     string // the names in key, as an array constant
	job          *job   // that fills it, or nil
}

// filesOf is an expression that changes when table c is truncated, rewritten or created again.
const filesOf = "greatest(c.relfilenode, (SELECT min(pg_relation_filenode(relid)) FROM pg_partition_tree(c.oid)))"

// parents returns the referenced tables whose keys may belong to other rows than in the source.
func (a *appender) parents(ctx context.Context) (list []parent, err error) {
	rows, err := session.Query(ctx, a.conn, `SELECT c.oid, nspname, relname, relkind = 'p', `+filesOf+`, key, referring,
			has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid), key_array
		FROM pg_constraint k JOIN pg_class c ON c.oid = confrelid JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (
			SELECT string_agg('p.' || quote_ident(p.attname), ', '), string_agg('s.' || quote_ident(s.attname), ', '), array_agg(s.attname), array_agg(p.attname)
			FROM unnest(confkey, conkey) u (pk, fk) JOIN pg_attribute p ON (p.attrelid, p.attnum) = (confrelid, pk)
				JOIN pg_attribute s ON (s.attrelid, s.attnum) = (conrelid, fk)) x (key, referring, columns, key_array)
		WHERE conrelid = $1::oid AND columns <@ ARRAY[`+literals(rawNames(a.columns))+`]::name[]
			AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = k.conparentid AND conrelid = k.conrelid) ORDER BY k.oid`, a.oid)
	for _, r := range rows {
		p := parent{table: table{oid: r[0], schema: r[1], name: r[2], partitioned: r[3] == "t"}, file: r[4], key: r[5], foreign: r[6], keyArray: r[8]}
		if i := slices.IndexFunc(a.batch, func(j *job) bool { return j.target() == p.quoted() }); i >= 0 {
			p.job = a.batch[i]
		}
		switch {
		case p.job != nil && (!a.SkipConflicts || a.follows(p.job) && p.job.result.Skipped == 0): // it has no conflict, or the batch fails
		case r[7] != "t" || !a.mayCompare:
			a.note("this role cannot check whether the referenced rows of " + p.quoted() + " are still the same")
		default:
			list = append(list, p)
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
	descend := "false"
	for _, p := range parents {
		if p.oid == a.oid {
			descend += fmt.Sprintf(" OR (%s) = (%s)", p.foreign, p.key)
		}
	}
	for _, p := range parents {
		dependents, err := a.findDependents(ctx, p)
		if err != nil {
			return fmt.Errorf("could not compare the referenced rows of %s: %w", p.quoted(), err)
		} else if dependents == "" {
			continue
		}
		rows, err := a.count(ctx, fmt.Sprintf(`WITH RECURSIVE d (id) AS (%s UNION SELECT s.ctid FROM d JOIN %[2]s p ON p.ctid = d.id JOIN %[2]s s ON %s)
			DELETE FROM %[2]s WHERE ctid IN (TABLE d)`, dependents, staged, descend))
		switch text := fmt.Sprintf("%d rescued rows of %s depend on rows of %s that are different now", rows, a.target(), p.quoted()); {
		case err != nil:
			return err
		case rows == 0:
		case a.SkipConflicts:
			a.note(text + "; they were skipped")
		default:
			return fmt.Errorf("%s, so nothing was written: --skip-conflicts adds the others; without --append and --as all rows go into a new table", text)
		}
		if err := session.Exec(ctx, a.conn, "DROP TABLE "+stagedParent); err != nil {
			return err
		}
	}
	return nil
}

const stagedParent = "pg_temp.everpage_parents"

// findDependents copies the referenced rows from the source. It returns a query for the staged rows whose parents are in
// conflict, or "" if the source has no such table or key. A parent that differs is in conflict if it gave up its key.
// Where the history cannot tell, it is in conflict if it was skipped, or if its table has new storage.
func (a *appender) findDependents(ctx context.Context, p parent) (string, error) {
	name := p.quoted()
	if p.job != nil {
		name = p.job.table.quoted()
	}
	found, err := session.Query(ctx, a.source.conn, `SELECT c.oid, relkind = 'p', `+filesOf+` FROM pg_class c WHERE oid = to_regclass($1) AND relpersistence = 'p'
		AND $2::name[] <@ ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid)`, name, p.keyArray)
	if err != nil || len(found) == 0 {
		return "", err
	}
	old, err := columnsOf(ctx, a.source.conn, found[0][0])
	if err != nil {
		return "", err
	}
	today, err := columnsOf(ctx, a.conn, p.oid)
	if err != nil {
		return "", err
	}
	common := slices.DeleteFunc(today, func(c column) bool { return !slices.ContainsFunc(old, func(o column) bool { return o.name == c.name }) })
	if err := session.Exec(ctx, a.conn, fmt.Sprintf("CREATE TEMPORARY TABLE %s (%s)", stagedParent, definitions(common))); err != nil {
		return "", err
	}
	columns, current := strings.Join(names(common), ", "), rowsOf(p.quoted(), p.partitioned)
	referred := fmt.Sprintf("(%s) IN (SELECT %s FROM %s s)", p.key, p.foreign, rowsOf(a.table.quoted(), a.table.partitioned))
	stage := func(condition string) error {
		if err := session.Exec(ctx, a.conn, "TRUNCATE "+stagedParent); err != nil {
			return err
		}
		return a.onRows(ctx, func() error {
			return a.source.reading(ctx, &table{userPath: true}, func() error {
				_, err := a.sink.copy(ctx, stagedParent, names(common), fmt.Sprintf("SELECT %s FROM %s p WHERE %s", columns, rowsOf(name, found[0][1] == "t"), condition))
				return err
			})
		})
	}
	if err := stage(referred); err != nil {
		return "", err
	}
	differing := fmt.Sprintf(`SELECT %[1]s FROM %[2]s p WHERE NOT EXISTS (SELECT FROM (SELECT %[1]s, ROW(%[3]s)::pg_catalog.text FROM %[4]s p) t
		WHERE ROW(t.*) = ROW(%[1]s, ROW(p.*)::pg_catalog.text))`, p.key, stagedParent, columns, current)
	if !a.follows(p.job) { // a missing parent may still come; if not, the foreign key fails
		differing += fmt.Sprintf(" AND (%[1]s) IN (SELECT %[1]s FROM %s p)", p.key, current)
	}
	dependents := fmt.Sprintf("SELECT s.ctid FROM %s s WHERE (%s) IN (%s)", staged, p.foreign, differing)
	if some, err := a.exists(ctx, "("+dependents+") d"); err != nil || !some || name != p.quoted() {
		return dependents, err
	}
	vacancies, err := a.findVacancies(ctx, found[0][0], p.keyArray, referred)
	if err != nil || !vacancies.files[p.file] && (p.job != nil || found[0][2] != p.file) {
		return dependents, err
	}
	a.note("referenced rows of " + p.quoted() + " that differ count as updated, unless the history shows that other rows took their keys")
	return dependents, stage(cmp.Or(vacancies.condition, "false"))
}
