package apply

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/plan"
	"everpage/wal/pg"
)

// This file gives the steps the foreign keys of the history (plan.Reference), in terms of today's columns. Such a
// former key is not enforced, but tells which parent an old row meant. adoption.go has the checks that use it.
//
// For example, the transactions dropped the foreign key of orders and deleted customer 1 with her orders, and a new
// customer has key 1 now. No present constraint would keep her orders from returning as his.
//
// A reference has tenures if some of its key's values have stood for several rows; they say when each meant which.

// addFormerForeignKeys gives the steps the references that have tenures, or that no present foreign key stands for.
//
// A reference needs nothing if its child has no rows in the undo or still has that foreign key, its parent has no rows
// in the undo, and it has no tenures, is not restored and its target has not changed.
func (p *Program) addFormerForeignKeys(ctx context.Context, conn *pgconn.PgConn, all steps) error {
	p.restoredForeignKeys = map[string][]link{}
	for _, r := range p.formerForeignKeys {
		// Either step is nil if its table has no batch. Leaves has the partitions that held a batch's rows.
		child := elementOrZero(all, slices.IndexFunc(all, func(o *step) bool { return o.Batch == r.Batch }))
		parent := elementOrZero(all, slices.IndexFunc(all, func(o *step) bool { return o.Table.OID == r.Parent.OID || o.Leaves[r.Parent.OID] != nil }))
		enforced := child == nil || child.hasForeignKey(child.formerSide(r.Child, nil), formatOID(r.Parent.OID))
		parentHasRows, keysReused := parent != nil, r.Tenures != nil
		if enforced && !parentHasRows && !keysReused && !p.restores(r) && !child.refersElsewhere(r) {
			continue
		}
		child, err := p.stepOrEmpty(ctx, conn, child, r.Child)
		if err != nil {
			return err
		}
		if parent, err = p.stepOrEmpty(ctx, conn, parent, r.Parent); err != nil {
			return err
		}
		if err := p.addFormerForeignKey(ctx, conn, r, child, parent); err != nil {
			return err
		}
	}
	return nil
}

// addFormerForeignKey makes the former foreign key for a reference, unless the child has lost one of its columns. It
// gives that to those who need it:
//
//   - Program.restoredForeignKeys gets a copy if the program restores the foreign key, to check the children that were
//     never lost.
//   - The child's step gets it if no present foreign key stands for it, if it has tenures, or if its target has changed.
//   - The parent's step gets it if no present foreign key stands for it, and both tables have rows in the undo. Only
//     then does it keep its side parent, which links the two steps.
//
// unenforcedParent keeps the parent's side even if that has no rows in the undo, so that the parents are locked and
// checked.
func (p *Program) addFormerForeignKey(ctx context.Context, conn *pgconn.PgConn, r *plan.Reference, child, parent *step) (err error) {
	key, equals := parent.referenceColumns(r.Parent), slices.Repeat([]string{"OPERATOR(pg_catalog.=)"}, len(r.Child.Key))
	k := &constraint{
		name: r.Name + " of table " + child.dest.name, foreign: true, former: true,
		child: child.formerSide(r.Child, key), parent: parent.formerSide(r.Parent, key),
		operators: equals, parentEquals: equals, collations: make([]string, len(equals)),
	}
	if !k.child.exists() {
		return nil
	}
	holder := child
	if r.Child.OID != child.Table.OID { // a partition's own foreign key
		if holder, err = p.emptyStep(ctx, conn, r.Child); err != nil {
			return err
		}
	}
	// If that partition still exists, the key applies only to its rows.
	if holder != child && holder.dest.exists() {
		bound, err := session.Query(ctx, conn, "SELECT "+partitionBound(holder.dest.oid))
		if err != nil {
			return err
		}
		k.child.fromItem, k.child.partitionBound = holder.dest.fromItem, bound[0][0]
	}
	if err := p.findRetargeted(ctx, conn, r, link{k, child, parent}); err != nil {
		return err
	}
	if r.Tenures != nil {
		tenures := r.Tenures.Query(func(texts []string) []string { return comparands(texts, key) })
		k.reusedKeys = &reusedKeys{tenures: tenures, parent: k.parent, enforcedAt: p.plan.Offset(r.At)}
	}
	if p.restores(r) {
		revived := *k
		revived.name = r.Name
		p.restoredForeignKeys[r.DroppedLabel] = append(p.restoredForeignKeys[r.DroppedLabel], link{&revived, holder, parent})
	}
	if child.Rows > 0 && !child.hasForeignKey(k.child, parent.dest.oid) {
		k.unenforcedParent = k.parent
	}
	k.parent = k.unenforcedParent
	if parent.Rows == 0 {
		k.parent = side{}
	}
	if k.unenforcedParent.exists() || k.hasReusedKeys() || k.targetChanged {
		child.foreignKeys = append(child.foreignKeys, k)
	}
	if k.parent.exists() && parent != child {
		parent.foreignKeys = append(parent.foreignKeys, k)
	}
	return nil
}

// referenceColumns returns the present columns of one end of a reference, or nil if the table lacks one.
func (s *step) referenceColumns(end *rowchange.Table) (list []column) {
	for _, i := range plan.KeyPositions(end, s.Table) {
		list = append(list, s.columns(func(c column) bool { return i >= 0 && c.oldIndex == i })...)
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
		// parent is nil if it has lost a column of the key. Integers and UUIDs are equal exactly if their texts are.
		v += "::pg_catalog.text"
		if parent == nil || slices.Contains([]string{"smallint", "integer", "bigint", "uuid"}, parent[i].baseType) {
			list = append(list, v+` COLLATE "C"`)
		} else {
			list = append(list, "CASE WHEN "+v+" IS NOT NULL THEN ARRAY["+parent[i].castFromText(v)+"] END")
		}
	}
	return list
}

// formerSide is one end of a reference. It is the zero side if the table lacks a column.
func (s *step) formerSide(end *rowchange.Table, parent []column) (d side) {
	columns := s.referenceColumns(end)
	if columns != nil {
		d = side{rootOID: s.dest.oid, fromItem: s.dest.fromItem, foreign: true, keys: comparands(each(columns, column.quoted), parent)}
	}
	for _, c := range columns {
		d.columns = append(d.columns, c.number)
	}
	return d
}

// refersElsewhere reports whether a present foreign key leads to other columns of a former one's parent. s may be nil.
func (s *step) refersElsewhere(r *plan.Reference) bool {
	return s != nil && slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool {
		other := func(number int) bool { return !slices.Contains(r.Parent.KeyNumbers(), int16(number)) }
		return k.parent.rootOID == formatOID(r.Parent.OID) && slices.ContainsFunc(k.parent.columns, other)
	})
}

// restores reports whether the program restores a foreign key that the transactions dropped from a surviving table.
func (p *Program) restores(r *plan.Reference) bool {
	// r.Dropped is the label of such a foreign key, and empty for any other.
	return slices.Contains(p.schedule.Restored, r.DroppedLabel)
}

// stepOrEmpty returns s, or if that is nil, an empty step.
func (p *Program) stepOrEmpty(ctx context.Context, conn *pgconn.PgConn, s *step, t *rowchange.Table) (*step, error) {
	if s != nil {
		return s, nil
	}
	return p.emptyStep(ctx, conn, t)
}

// emptyStep returns a step without rows that describes a table.
func (p *Program) emptyStep(ctx context.Context, conn *pgconn.PgConn, t *rowchange.Table) (*step, error) {
	const noID = -1 // it has no temporary tables
	b := &plan.Batch{Table: t, Leaves: map[pg.Oid]*rowchange.Table{t.OID: t}}
	now, err := describeTable(ctx, conn, b)
	if err != nil {
		return nil, err
	}
	return p.newStep(noID, b, now, now), nil
}

// findRetargeted marks the foreign keys on the columns of a former one whose targets its tenures do not describe: the
// parent's namesake, other columns of the parent, or a column of another type that has replaced the key.
//
// For example, customers was renamed to customers_old, and the orders now refer to a new table customers. Nothing shows
// that its keys mean the same rows, so the old references become conflicts.
func (p *Program) findRetargeted(ctx context.Context, conn *pgconn.PgConn, r *plan.Reference, former link) error {
	if p.plan.Options.TrustKeys {
		return nil
	}
	former.targetChanged = keyReplaced(r, former.parentStep)
	for _, k := range former.childStep.dest.constraints {
		overlaps := k.child.rootOID == former.child.rootOID && slices.ContainsFunc(former.childStep.columns(former.child.usesColumn), k.child.usesColumn)
		if !k.foreign || !overlaps {
			continue
		}
		if k.parent.rootOID == former.parentStep.dest.oid {
			moved := slices.Equal(k.child.columns, former.child.columns) && !slices.Equal(k.parent.columns, former.parent.columns)
			k.targetChanged = k.targetChanged || moved
			continue
		}
		oid, err := namesake(ctx, conn, r.Parent)
		if err != nil {
			return err
		}
		k.targetChanged = k.targetChanged || oid == k.parent.rootOID
	}
	return nil
}

// keyReplaced reports whether a column of the parent's key has a successor whose stored values cannot be compared with it.
func keyReplaced(r *plan.Reference, parent *step) bool {
	integers := []string{formatOID(pgtype.Int2OID), formatOID(pgtype.Int4OID), formatOID(pgtype.Int8OID)}
	for i, c := range parent.referenceColumns(r.Parent) {
		former := r.ParentColumns[r.Parent.Key[i]]
		alike := c.typeOID == former.Type || (slices.Contains(integers, c.typeOID) && slices.Contains(integers, former.Type))
		if parent.dest.oid == formatOID(r.Parent.OID) && c.number != former.Number && !c.restoredByDDL && !alike {
			return true
		}
	}
	return false
}

// hasForeignKey reports whether the step has a foreign key from the columns of child to the table with the OID parent.
func (s *step) hasForeignKey(child side, parent string) bool {
	return slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool {
		return k.child.fromItem == child.fromItem && k.parentToCheck().rootOID == parent && slices.Equal(k.child.columns, child.columns)
	})
}

// parentToCheck returns the parent of a foreign key, even if it is a former one whose parent has no step. That side is
// absent if a present foreign key stands for the former one.
func (k *constraint) parentToCheck() side {
	if k.former {
		return k.unenforcedParent
	}
	return k.parent
}

// findUnrevertedReferences sets hasUnrevertedReferences in the foreign keys of a step. Children that have the xmin of a
// selected transaction then count as newer references that stay. That is needed in three cases:
//
//   - The transactions wrote references in the child's table, which the undo does not write.
//   - They created that table, other than by reloading it with rows that are paired with the lost ones.
//   - They updated rows there after another transaction, whose write their xmin hides.
func (all steps) findUnrevertedReferences(s *step) {
	for _, k := range s.foreignKeys {
		child := pg.Oid(parseUint([]byte(k.child.rootOID)))
		created := slices.ContainsFunc(s.program.plan.Outline.Objects.Created, func(o *objects.Object) bool { return o.Kind == "table" && o.OID == child })
		// PairedReload is nil unless the table was reloaded in that way. XminHidesWriters is the third case.
		leftOut := slices.ContainsFunc(all, func(o *step) bool { return !o.isWritten() && o.removesKeys(k.child) })
		newTable := created && s.program.plan.PairedReload(child) == nil
		k.hasUnrevertedReferences = leftOut || newTable || s.program.plan.XminHidesWriters[child]
	}
}
