package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/reference"
)

// This file keeps --append from giving a row to a parent that has only taken the key of its own. It finds the foreign keys
// to check, and removes the staged rows whose parents are in conflict. ancestry.go decides which parents those are.

// foreignKey is a foreign key of the destination. Its child is the target, or an ancestor of the target by other foreign
// keys.
type foreignKey struct {
	reference.ForeignKey
	parent        *storedTable
	suspectsTable string // the temporary table of old parent rows that may have lost their keys
	parentJob     *job   // that fills the parent in this batch, or nil
}

func (k foreignKey) batchFillsParent() bool { return k.parentJob != nil }

// outgoingKeysQuery has a row for each foreign key of table $1 that uses only some columns, whose names it
// takes. It leaves out the copies that a foreign key has for the partitions of its parent. A foreign key of a single
// partition counts as one of the whole table, which can only add conflicts.
//
// A row has the constraint's OID, the parent's OID, and whether this role can read all rows of the parent.
const outgoingKeysQuery = `
	SELECT k.oid, confrelid,
	       has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid)
	FROM pg_constraint k
	JOIN pg_class c ON c.oid = confrelid
	WHERE (conrelid = $1::oid OR (conparentid = 0 AND conrelid IN (SELECT relid FROM pg_partition_tree($1::oid))))
	  AND conkey <@ ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = conrelid AND attname = ANY (ARRAY[%s]::name[]))
	  AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = k.conparentid AND conrelid = k.conrelid)
	ORDER BY k.oid`

// foreignKeys returns the foreign keys of a destination's table that use only the given columns, and that need a check.
func (a *appender) foreignKeys(ctx context.Context, oid string, columns []column) (list []foreignKey, _ error) {
	rows, err := session.Query(ctx, a.conn, fmt.Sprintf(outgoingKeysQuery, sqlscript.Literals(rawNames(columns))), oid)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		constraint, parent, readable := row[0], row[1], row[2] == "t"
		k := foreignKey{suspectsTable: "pg_temp.everpage_parents_" + constraint}
		if k.parent, err = tableOf(ctx, a.conn, parent); err != nil {
			return nil, err
		}
		if k.parent == nil { // it was dropped just now
			continue
		}
		if i := slices.IndexFunc(a.batch, func(j *job) bool { return j.target() == k.parent.quoted() }); i >= 0 {
			k.parentJob = a.batch[i]
		}
		needed, err := a.needsCheck(ctx, k, readable)
		if err != nil {
			return nil, err
		}
		if !needed {
			continue
		}
		k.ForeignKey, err = reference.ReadForeignKey(ctx, a.conn, constraint)
		if err != nil {
			return nil, err
		}
		list = append(list, k)
	}
	return list, nil
}

// needsCheck reports whether a parent can be checked, and may have other rows under old keys. It has none if it is empty,
// or if the batch has just added all of its old rows.
func (a *appender) needsCheck(ctx context.Context, k foreignKey, readable bool) (bool, error) {
	filled := a.runsAfter(k.parentJob)
	if filled && k.parentJob.result.Skipped+k.parentJob.result.Present == 0 {
		return false, nil
	}
	if !readable || !a.roleMayCompare {
		a.note("this role cannot check whether the referenced rows of " + k.parent.quoted() + " are still the same")
		return false, nil
	}
	// Even if the parent is still empty, its job may have skipped rows, whose children are then in conflict.
	if filled {
		return true, nil
	}
	return a.exists(ctx, k.parent.fromItem())
}

// runsAfter reports whether another job of the batch has already run.
func (j *job) runsAfter(other *job) bool {
	return other != nil && slices.Index(j.batch, other) < slices.Index(j.batch, j)
}

// inConflict returns an SQL condition: the child's row s refers to a suspect p that is in conflict.
func (k foreignKey) inConflict() string {
	return fmt.Sprintf("EXISTS (SELECT FROM %s p WHERE p.everpage_conflict AND %s)", k.suspectsTable, k.Refers("s", "p"))
}

// deleteDependents deletes the staged rows s that meet a condition, with their descendants among the staged rows. Its
// second argument tests whether s refers to p.
const deleteDependents = `
	WITH RECURSIVE dependent (id) AS (
	    SELECT s.ctid FROM ` + staged + ` s WHERE %s
	    UNION
	    SELECT s.ctid FROM dependent d JOIN ` + staged + ` p ON p.ctid = d.id JOIN ` + staged + ` s ON %s)
	DELETE FROM ` + staged + ` WHERE ctid IN (TABLE dependent)`

// removeRowsOfReplacedParents deletes the staged rows whose parent is in conflict. They are conflicts too.
//
// If the target refers to itself, the staged rows that refer to a deleted one are deleted with it.
func (a *appender) removeRowsOfReplacedParents(ctx context.Context, keys []foreignKey) error {
	search := &ancestry{appender: a}
	selfReference := "false"
	for _, k := range keys {
		if k.parent.oid == a.today.oid {
			selfReference += " OR " + k.Refers("s", "p")
		}
		if err := search.add(ctx, k, a.pairing); err != nil {
			return fmt.Errorf("could not compare the referenced rows of %s: %w", k.parent.quoted(), err)
		}
	}
	if len(search.tables) == 0 {
		return nil
	}
	if err := search.propagate(ctx); err != nil {
		return err
	}
	for _, k := range keys {
		if !search.has(k) {
			continue
		}
		rows, err := a.execCount(ctx, fmt.Sprintf(deleteDependents, k.inConflict(), selfReference))
		if err != nil {
			return err
		}
		problem := fmt.Sprintf("of %s depend on rows of %s that are different now%s", a.target(), k.parent.quoted(), search.advice)
		if err := a.failOrSkip(rows, problem); err != nil {
			return err
		}
	}
	return session.Exec(ctx, a.conn, "DROP TABLE "+strings.Join(search.tables, ", "))
}
