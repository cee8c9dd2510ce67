package undo

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/objects"
	"everpage/cmd/internal/rows/rescue"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// This file generates the statements that keep a row from passing to another parent.

// keyColumns returns the present columns of one end of a reference, or nil if the table lacks one.
func (s *step) keyColumns(end *rowchange.Table) (list []column) {
	for _, i := range keyPositions(end, s.table) {
		list = append(list, s.columns(func(c column) bool { return i >= 0 && c.old == i })...)
	}
	if len(list) != len(end.Key) {
		return nil
	}
	return list
}

// comparands converts the values of a key so that = compares them as the parent's columns do, or else as text. Arrays
// use the equality of their elements under any search path.
func comparands(values []string, parent []column) (list []string) {
	for i, v := range values {
		if v += "::pg_catalog.text"; parent == nil || slices.Contains([]string{"smallint", "integer", "bigint", "uuid"}, parent[i].base) {
			list = append(list, v+` COLLATE "C"`)
		} else {
			list = append(list, "CASE WHEN "+v+" IS NOT NULL THEN ARRAY["+parent[i].typed(v)+"] END")
		}
	}
	return list
}

// formerSide is one end of a reference. It is the zero side if the table lacks a column.
func (s *step) formerSide(end *rowchange.Table, parent []column) (d side) {
	columns := s.keyColumns(end)
	if columns != nil {
		d = side{root: s.now.oid, from: s.now.from, foreign: true, keys: comparands(each(columns, column.quoted), parent)}
	}
	for _, c := range columns {
		d.columns = append(d.columns, c.number)
	}
	return d
}

// addReferences gives the steps the references that have displaced keys, or that no present foreign key stands for.
func (p *Program) addReferences(ctx context.Context, conn *pgconn.PgConn, all steps) (err error) {
	orEmpty := func(s *step, t *rowchange.Table) *step {
		if s != nil {
			return s
		}
		b := &batch{owner: p.Plan, table: t, leaves: map[pg.Oid]*rowchange.Table{t.OID: t}}
		now, failure := describe(ctx, conn, b)
		err = cmp.Or(err, failure)
		return newStep(-1, b, now, now)
	}
	p.revived = map[string][]link{}
	for _, r := range p.references {
		s := element(all, slices.IndexFunc(all, func(o *step) bool { return o.batch == r.batch }))
		to := element(all, slices.IndexFunc(all, func(o *step) bool { return o.table.OID == r.parent.OID || o.leaves[r.parent.OID] != nil }))
		restored := slices.Contains(p.objects.schedule.Restored, r.dropped)
		if to == nil && len(r.displaced) == 0 && !restored && (s == nil || s.hasForeignKey(s.formerSide(r.child, nil), formatOID(r.parent.OID))) {
			continue
		}
		s, to = orEmpty(s, r.child), orEmpty(to, r.parent)
		key, equals := to.keyColumns(r.parent), slices.Repeat([]string{"OPERATOR(pg_catalog.=)"}, len(r.child.Key))
		k := &constraint{name: r.name + " of table " + s.now.name, foreign: true, former: true, child: s.formerSide(r.child, key),
			parent: to.formerSide(r.parent, key), operators: equals, parentEquals: equals, collations: make([]string, len(equals))}
		if k.child.root == "" || err != nil {
			continue
		}
		holder := s
		if r.child.OID != s.table.OID { // a partition's own foreign key
			if holder = orEmpty(nil, r.child); holder.now.oid != "" {
				bound, err := session.Query(ctx, conn, "SELECT "+partitionBound(holder.now.oid))
				if err != nil {
					return err
				}
				k.child.from, k.child.bound = holder.now.from, bound[0][0]
			}
		}
		for _, present := range s.now.constraints {
			if present.foreign && !p.TrustKeys && present.parent.root != to.now.oid && present.child.root == k.child.root &&
				slices.ContainsFunc(s.columns(k.child.covers), present.child.covers) {
				oid, failure := namesake(ctx, conn, r.parent)
				present.retargeted, err = present.retargeted || oid == present.parent.root, cmp.Or(err, failure)
			}
		}
		for _, literals := range r.displaced {
			k.displaced = append(k.displaced, "("+commas(comparands(literals, key)...)+")")
		}
		if restored {
			revived := *k
			revived.name = r.name
			p.revived[r.dropped] = append(p.revived[r.dropped], link{&revived, holder, to})
		}
		if s.rows > 0 && !s.hasForeignKey(k.child, to.now.oid) {
			k.unenforced = k.parent
		}
		if k.parent = k.unenforced; to.rows == 0 {
			k.parent = side{}
		}
		if k.unenforced.root != "" || len(k.displaced) > 0 {
			s.foreignKeys = append(s.foreignKeys, k)
		}
		if k.parent.root != "" && to != s {
			to.foreignKeys = append(to.foreignKeys, k)
		}
	}
	return err
}

func (s *step) hasForeignKey(child side, parent string) bool {
	return slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool {
		return k.child.from == child.from && k.referenced().root == parent && slices.Equal(k.child.columns, child.columns)
	})
}

// referenced returns the parent of a foreign key, even if it is a former one whose parent has no step.
func (k *constraint) referenced() side {
	if k.former {
		return k.unenforced
	}
	return k.parent
}

// findAbandoned sets abandoned in the foreign keys to a table.
func (all steps) findAbandoned(s *step) {
	for _, k := range s.foreignKeys {
		k.abandoned = slices.ContainsFunc(all, func(o *step) bool { return o.role != roleTarget && o.removesKeys(k.child) }) ||
			slices.ContainsFunc(s.owner.Objects.Created, func(o *objects.Object) bool { return o.Kind == "table" && formatOID(o.OID) == k.child.root })
	}
}

// isDisplaced tests whether child row c refers to a displaced key.
func (k *constraint) isDisplaced() string {
	return fmt.Sprintf("(%s) IN (VALUES %s)", k.child.keyNames("c"), commas(k.displaced...))
}

// rejectDisplaced makes conflicts of the rows that would refer to displaced keys, or to another table than before.
func (s *step) rejectDisplaced() (sql string) {
	for _, k := range s.foreignKeys {
		if len(k.displaced) > 0 && s.addsKeys(k.child) {
			sql += s.reject(adoptedReason(k.name), selectUnblamed+s.repointed(k.child)+" c WHERE "+k.isDisplaced())
		} else if k.retargeted && s.addsKeys(k.child) {
			sql += s.reject(reason{codeReusedKey, "foreign key " + k.name + " refers to another table now; if its keys stand for the same rows, add --trust-keys"},
				selectUnblamed+s.repointed(k.child)+" c WHERE "+k.refers())
		}
	}
	return sql
}

// withdrawForeignKeys fails for a restored foreign key that ties rows which were never lost to other parents. With
// SkipConflicts it drops the constraint again.
func (p *Program) withdrawForeignKeys() (sql string) {
	const reason = "its rows refer to keys that other rows have taken"
	for _, label := range slices.Sorted(maps.Keys(p.revived)) {
		var adopted []string
		for _, l := range p.revived[label] {
			children := "EXISTS (SELECT FROM " + l.child.current() + " c"
			if len(l.displaced) > 0 {
				adopted = append(adopted, children+" WHERE "+l.isDisplaced()+" OFFSET 0)")
			}
			if l.to.role != roleNone && l.parent.root != "" {
				adopted = append(adopted, fmt.Sprintf("%s JOIN %s p ON %s JOIN %s t ON %s OFFSET 0)", children, l.to.stagedKeys(l.parent, oldVersion, l.to.forfeitsKey(l.parent)),
					l.compare("p", "c", l.operators), l.parent.current(), l.compare("t", "c", l.operators)))
			}
		}
		l, message := p.revived[label][0], label+" cannot be restored: "+reason
		action := raise(message, "Correct those rows, or run the same command with --skip-conflicts to restore the rest.")
		if p.SkipConflicts {
			action = fmt.Sprintf("ALTER TABLE %s DROP CONSTRAINT IF EXISTS %s;\n    INSERT INTO %s VALUES (%s, '%s');\n    RAISE WARNING USING MESSAGE = %s;",
				l.from.now.name, pgx.Identifier{l.name}.Sanitize(), rescue.Failures, session.Literal(label), reason, session.Literal(message))
		}
		sql += "IF " + anyOf(adopted...) + " THEN\n    " + action + "\nEND IF;\n"
	}
	return withoutNestedLoops(sql)
}

// replaces reports whether the step's updates put other rows at one end of a foreign key.
func (s *step) replaces(d side) bool { return d.foreign && len(s.replaced) > 0 }

// rejectAdopted makes conflicts of the rows that referred to a row which does not get its key back. Whichever row has
// the key now is another one. That also disqualifies a row that seemed to have returned.
func (l link) rejectAdopted() string {
	if !l.restoresParents() {
		return ""
	}
	missing := l.to.forfeitsKey(l.parent)
	children := func(parents string) string {
		return fmt.Sprintf("%s%s c JOIN %s p ON %s", selectUnblamed, l.from.repointed(l.child), l.to.stagedKeys(l.parent, oldVersion, parents), l.compare("p", "c", l.operators))
	}
	if !l.former {
		return l.from.reject(adoptedReason(l.name), children(missing))
	}
	// Without the constraint, a row may return without a parent that the user has left out.
	return l.from.reject(adoptedReason(l.name), children(missing)+" JOIN "+l.parent.current()+" t ON "+l.compare("t", "c", l.operators)) +
		l.from.reject(reason{codeMissingParent, "the row that it referred to by foreign key " + l.name + " is in conflict"}, children(allOf(missing, "selected")))
}

// forfeitsKey tests whether staged row s has lost its key, and does not get it back.
func (s *step) forfeitsKey(d side) string {
	regained := each(s.columns(func(c column) bool { return c.touched && d.covers(c) }), func(c column) string {
		return anyOf("p.revert"+c.slot, "NOT "+changed(c), fmt.Sprintf("pg_catalog.get_bit(p.changed, %d) = 0", c.index))
	})
	return allOf(s.lostKey(d), notExists(s.plan+" p", "p.n = s.n AND "+anyOf("p.action <> 'u'", allOf(regained...))))
}

// rejectAdopting makes conflicts of the parents that would hand their keys back, and newer rows or values with them.
func (all steps) rejectAdopting(s *step) (sql string) {
	for _, k := range s.foreignKeys {
		if !s.addsKeys(k.parent) || !s.removesKeys(k.parent) {
			continue
		}
		newer, stays, returning := anyOf(s.owner.atStart.precedes("c.writer"), "c.rel IN ("+rewrittenTables+")"), "", ""
		child := element(all, slices.IndexFunc(all, func(o *step) bool { return o.now.oid == k.child.root }))
		if child != nil && child.affects(k.child) {
			stays = notExists(fmt.Sprintf("(SELECT rel, tid FROM %s r UNION ALL SELECT rel, tid FROM %s WHERE action = 'd') r", child.repointed(k.child), child.plan),
				"r.rel = c.rel AND r.tid = c.tid")
			returning = fmt.Sprintf(" UNION ALL SELECT NULL, %s FROM %s c WHERE %s", k.child.keyNames("c"), child.after(k.child), child.recent.Has("n"))
		} else if child != nil {
			newer = anyOf(newer, "(c.rel, c.tid) IN (SELECT rel, tid FROM "+child.plan+" WHERE "+child.recent.Has("n")+")")
		}
		if k.abandoned {
			newer = anyOf(newer, "c.writer IN "+s.owner.members())
		} else if child != nil && child.removesKeys(k.child) {
			left := allOf("NOT selected", "refusal IS NULL", anyOf("action = 'd'", child.lostKey(k.child)))
			returning += fmt.Sprintf(" UNION ALL SELECT NULL, %s FROM %s c", k.child.keyNames("c"), child.stagedKeys(k.child, newVersion, left))
		}
		children := fmt.Sprintf("(SELECT writer, %s FROM %s c WHERE %s%s)", k.child.keyNames("c"), k.child.current(), allOf(newer, stays), returning)
		if len(s.replaced) > 0 {
			sql += s.reject(reason{codeReusedKey, "a later transaction updated the row that took its key"}, "SELECT n, writer FROM "+s.plan+" WHERE NOT untouched AND "+s.replaced.Has("n"))
		}
		reused := fmt.Sprintf("%s b JOIN %s a ON %s", s.before(k.parent), s.after(k.parent), allOf(k.compare("a", "b", k.parentEquals), anyOf("a.n <> b.n", s.replaced.Has("b.n"))))
		sql += "IF EXISTS (SELECT FROM " + reused + ") THEN\n" + s.reject(reason{codeReusedKey, "a newer row refers to its reused key by foreign key " + k.name},
			fmt.Sprintf("SELECT b.n, c.writer FROM %s JOIN %s c ON %s", reused, children, k.compare("b", "c", k.operators))) + "END IF;\n"
	}
	return withoutNestedLoops(sql)
}

// repointed is a subquery for the keys of the planned rows that get their old references back.
func (s *step) repointed(d side) string {
	reverts := each(s.columns(func(c column) bool { return c.touched && d.covers(c) }), field("revert"))
	return s.planned(d, s.carried(), "after", anyOf(append(reverts, "action IN ('i', 'k')", s.replaced.Has("n"))...))
}
