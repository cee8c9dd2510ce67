package undo

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/rescue"
	"everpage/cmd/rows/schema/objects"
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

// addReferences gives the steps the references that have tenures, or that no present foreign key stands for.
func (p *Program) addReferences(ctx context.Context, conn *pgconn.PgConn, all steps) error {
	p.revived = map[string][]link{}
	for _, r := range p.references {
		from := element(all, slices.IndexFunc(all, func(o *step) bool { return o.batch == r.batch }))
		to := element(all, slices.IndexFunc(all, func(o *step) bool { return o.table.OID == r.parent.OID || o.leaves[r.parent.OID] != nil }))
		enforced := from == nil || from.hasForeignKey(from.formerSide(r.child, nil), formatOID(r.parent.OID))
		if enforced && to == nil && r.tenures == nil && !p.restores(r) && !from.refersElsewhere(r) {
			continue
		}
		from, err := p.stepOrEmpty(ctx, conn, from, r.child)
		if err != nil {
			return err
		}
		if to, err = p.stepOrEmpty(ctx, conn, to, r.parent); err != nil {
			return err
		}
		if err := p.addReference(ctx, conn, r, from, to); err != nil {
			return err
		}
	}
	return nil
}

// refersElsewhere reports whether a present foreign key leads to other columns of a former one's parent. s may be nil.
func (s *step) refersElsewhere(r *reference) bool {
	return s != nil && slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool {
		other := func(number int) bool { return !slices.Contains(r.parent.KeyNumbers(), int16(number)) }
		return k.parent.root == formatOID(r.parent.OID) && slices.ContainsFunc(k.parent.columns, other)
	})
}

func (p *Program) restores(r *reference) bool {
	return slices.Contains(p.objects.schedule.Restored, r.dropped)
}

// stepOrEmpty returns s, or if that is nil, a step without rows that describes a table.
func (p *Program) stepOrEmpty(ctx context.Context, conn *pgconn.PgConn, s *step, t *rowchange.Table) (*step, error) {
	if s != nil {
		return s, nil
	}
	b := &batch{owner: p.Plan, table: t, leaves: map[pg.Oid]*rowchange.Table{t.OID: t}}
	now, err := describe(ctx, conn, b)
	if err != nil {
		return nil, err
	}
	return newStep(-1, b, now, now), nil
}

func (p *Program) addReference(ctx context.Context, conn *pgconn.PgConn, r *reference, from, to *step) (err error) {
	key, equals := to.keyColumns(r.parent), slices.Repeat([]string{"OPERATOR(pg_catalog.=)"}, len(r.child.Key))
	k := &constraint{
		name: r.name + " of table " + from.now.name, foreign: true, former: true,
		child: from.formerSide(r.child, key), parent: to.formerSide(r.parent, key),
		operators: equals, parentEquals: equals, collations: make([]string, len(equals)),
	}
	if k.child.root == "" {
		return nil
	}
	holder := from
	if r.child.OID != from.table.OID { // a partition's own foreign key
		if holder, err = p.stepOrEmpty(ctx, conn, nil, r.child); err != nil {
			return err
		}
	}
	if holder != from && holder.now.oid != "" {
		bound, err := session.Query(ctx, conn, "SELECT "+partitionBound(holder.now.oid))
		if err != nil {
			return err
		}
		k.child.from, k.child.bound = holder.now.from, bound[0][0]
	}
	if err := p.findRetargeted(ctx, conn, r, link{k, from, to}); err != nil {
		return err
	}
	if r.tenures != nil {
		k.contested = &contestedKey{tenures: r.tenures.query(len(equals), key), parent: k.parent, enforcedAt: p.offset(r.at)}
	}
	if p.restores(r) {
		revived := *k
		revived.name = r.name
		p.revived[r.dropped] = append(p.revived[r.dropped], link{&revived, holder, to})
	}
	if from.rows > 0 && !from.hasForeignKey(k.child, to.now.oid) {
		k.unenforced = k.parent
	}
	k.parent = k.unenforced
	if to.rows == 0 {
		k.parent = side{}
	}
	if k.unenforced.root != "" || k.contested != nil || k.retargeted {
		from.foreignKeys = append(from.foreignKeys, k)
	}
	if k.parent.root != "" && to != from {
		to.foreignKeys = append(to.foreignKeys, k)
	}
	return nil
}

// findRetargeted marks the foreign keys on the columns of a former one whose targets its tenures do not describe: the
// parent's namesake, other columns of the parent, or a column of another type that has replaced the key.
func (p *Program) findRetargeted(ctx context.Context, conn *pgconn.PgConn, r *reference, former link) error {
	if p.TrustKeys {
		return nil
	}
	former.retargeted = r.keyReplaced(former.to)
	for _, k := range former.from.now.constraints {
		overlaps := k.child.root == former.child.root && slices.ContainsFunc(former.from.columns(former.child.covers), k.child.covers)
		if !k.foreign || !overlaps {
			continue
		}
		if k.parent.root == former.to.now.oid {
			moved := slices.Equal(k.child.columns, former.child.columns) && !slices.Equal(k.parent.columns, former.parent.columns)
			k.retargeted = k.retargeted || moved
			continue
		}
		oid, err := namesake(ctx, conn, r.parent)
		if err != nil {
			return err
		}
		k.retargeted = k.retargeted || oid == k.parent.root
	}
	return nil
}

// keyReplaced reports whether a column of the parent's key has a successor whose stored values cannot be compared with it.
func (r *reference) keyReplaced(parent *step) bool {
	integers := []string{formatOID(pgtype.Int2OID), formatOID(pgtype.Int4OID), formatOID(pgtype.Int8OID)}
	for i, c := range parent.keyColumns(r.parent) {
		former := r.parentColumns[r.parent.Key[i]]
		alike := c.typeOID == former.typ || (slices.Contains(integers, c.typeOID) && slices.Contains(integers, former.typ))
		if parent.now.oid == formatOID(r.parent.OID) && c.number != former.number && !c.restored && !alike {
			return true
		}
	}
	return false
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
		child := pg.Oid(integer([]byte(k.child.root)))
		created := slices.ContainsFunc(s.owner.Objects.Created, func(o *objects.Object) bool { return o.Kind == "table" && o.OID == child })
		k.abandoned = slices.ContainsFunc(all, func(o *step) bool { return o.role != roleTarget && o.removesKeys(k.child) }) ||
			(created && s.owner.pairedReload(child) == nil) || s.owner.masked[child]
	}
}

// contestedKey is a referenced key of which some values have stood for more than one row.
type contestedKey struct {
	tenures    string // a subquery; see tenures.query
	parent     side
	enforcedAt int64 // a position at which the foreign key existed, as Plan.offset returns it
}

// dated adds to a subquery for planned rows the positions at which their old values were in use.
func (s *step) dated(rows string) string {
	return fmt.Sprintf("(SELECT x.*, s.valid_from, s.valid_until FROM %s x JOIN %s s USING (n))", rows, s.staged)
}

// strangers is a FROM clause for those of some dated rows c whose keys meant other rows than they will after the undo. A
// key will then be held by the planned row that gets it back, or else by its current holder.
func (all steps) strangers(k *constraint, children string) string {
	held := func(row, tenure string) string {
		return allOf(k.compare(tenure, row, k.operators), fmt.Sprintf("%[1]s.after < %[2]s.valid_until AND %[2]s.valid_from <= %[1]s.until", tenure, row))
	}
	key := k.contested
	meant := fmt.Sprintf("%s c JOIN %s meant ON %s", children, key.tenures, held("c", "meant"))
	parent := all.affecting(key.parent)
	if parent == nil || !parent.carries(key.parent) {
		return meant + " WHERE meant.life <> 0"
	}
	returning := parent.planned(key.parent, parent.carried(), "after", allOf("action <> 'k'", parent.repoints(key.parent)))
	return fmt.Sprintf("%s\n    LEFT JOIN (%s p JOIN %s holder ON %s) ON %s WHERE meant.life <> coalesce(holder.life, 0)",
		meant, parent.dated(returning), key.tenures, held("p", "holder"), k.compare("p", "c", k.operators))
}

// carries reports whether the plan has the keys of a side after the undo.
func (s *step) carries(d side) bool {
	carried := s.carried()
	return !slices.ContainsFunc(s.columns(d.covers), func(c column) bool { return !carried(c) })
}

// rejectStrangers makes conflicts of the rows that would refer to other rows, or to another table, than they did.
func (all steps) rejectStrangers(s *step) (sql string) {
	for _, k := range s.foreignKeys {
		if k.contested != nil && s.addsKeys(k.child) {
			sql += s.reject(adoptedReason(k.name), selectUnblamed+all.strangers(k, s.dated(s.repointed(k.child))))
		}
		if k.retargeted && s.addsKeys(k.child) {
			sql += s.reject(reason{codeReusedKey, "foreign key " + k.name + " refers to another table or column now; if its keys stand for the same rows, add --trust-keys"},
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
			if l.contested != nil {
				dated := fmt.Sprintf("(SELECT *, %d AS valid_from, %[1]d AS valid_until FROM %s x)", l.contested.enforcedAt, l.child.current())
				adopted = append(adopted, "EXISTS (SELECT FROM "+p.steps.strangers(l.constraint, dated)+" OFFSET 0)")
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

// replaces reports whether the step's updates at one end of a foreign key include rows that were absent for a time.
func (s *step) replaces(d side) bool { return d.foreign && len(s.returned) > 0 }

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

// rejectAdopting makes conflicts of the parents that would hand their keys back, and newer rows with them.
func (all steps) rejectAdopting(s *step) (sql string) {
	for _, k := range s.foreignKeys {
		if !s.addsKeys(k.parent) || !s.removesKeys(k.parent) {
			continue
		}
		reused := fmt.Sprintf("%s b JOIN %s a ON %s", s.before(k.parent), s.after(k.parent), allOf(k.compare("a", "b", k.parentEquals), "a.n <> b.n"))
		query := fmt.Sprintf("SELECT b.n, c.writer FROM %s JOIN %s c ON %s", reused, all.newerChildren(s.owner, k), k.compare("b", "c", k.operators))
		sql += "IF EXISTS (SELECT FROM " + reused + ") THEN\n" +
			s.reject(reason{codeReusedKey, "a newer row refers to its reused key by foreign key " + k.name}, query) + "END IF;\n"
	}
	return withoutNestedLoops(sql + s.rejectCoupled() + s.rejectReplacements())
}

// newerChildren is a subquery for the references that stay, and that may date from after the first selected transaction.
// They are those of the rows that other transactions wrote, and the selected ones that are not undone.
func (all steps) newerChildren(p *Plan, k *constraint) string {
	newer := anyOf(p.atStart.precedes("c.writer"), "c.rel IN ("+rewrittenTables+")")
	if k.abandoned {
		newer = anyOf(newer, "c.writer IN "+p.members())
	}
	var stays, remaining string
	if child := all.affecting(k.child); child != nil {
		reverted := fmt.Sprintf("(SELECT n, rel, tid FROM %s WHERE %s) r", child.plan, anyOf("action = 'd'", child.repoints(k.child)))
		stays = notExists(reverted, "r.rel = c.rel AND r.tid = c.tid")
		left := allOf("refusal IS DISTINCT FROM "+child.goneReason().sql(), anyOf("action = 'd'", child.lostKey(k.child)), notExists(reverted, "r.n = s.n"))
		remaining = fmt.Sprintf(" UNION ALL SELECT NULL, %s FROM %s c", k.child.keyNames("c"), child.stagedKeys(k.child, newVersion, left))
	}
	return fmt.Sprintf("(SELECT writer, %s FROM %s c WHERE %s%s)", k.child.keyNames("c"), k.child.current(), allOf(newer, stays), remaining)
}

// repoints tests whether a row of the plan gets its old key back.
func (s *step) repoints(d side) string {
	reverts := each(s.columns(func(c column) bool { return c.touched && d.covers(c) }), field("revert"))
	return anyOf(append(reverts, "action IN ('i', 'k')", s.returned.Has("n"))...)
}

// repointed is a subquery for the keys of those rows.
func (s *step) repointed(d side) string { return s.planned(d, s.carried(), "after", s.repoints(d)) }
