package apply

import (
	_ "embed"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi/pgcatalog"
)

// This file decides which tables an attempt locks, and takes all those locks at its start. Where it can, the undo lets
// other sessions go on writing a table, and locks only rows (lockrows.go).

// lockLevel is a mode of LOCK TABLE. Each excludes all that the lower ones do. locktables.sql has the same numbers.
type lockLevel int

const (
	accessShare  lockLevel = iota + 1
	rowShare               // rows of the table are locked
	rowExclusive           // rows of the table are written
	shareUpdateExclusive
	shareRowExclusive
	exclusive
	accessExclusive
)

type tableLock struct {
	from  string // a FROM item; it is ignored if there is no such relation yet
	level lockLevel
}

// tableLocks may list a table several times.
type tableLocks []tableLock

//go:embed locktables.sql
var lockTablesSQL string

// harmlessWait is a lock_timeout, in milliseconds, that ends before any session checks for a deadlock. A session does
// that once, when it has waited for deadlock_timeout t. The result is t / 4, or less if a session that is waiting
// already reaches t / 2 sooner.
const harmlessWait = `(SELECT greatest(1, 1000 * extract(epoch FROM least(t / 4, (SELECT min(waitstart) + t / 2 - clock_timestamp() FROM pg_locks
    WHERE waitstart > clock_timestamp() - t * 2))))::int::text FROM CAST(current_setting('deadlock_timeout') AS interval) t)`

// acquire returns a statement that takes all locks, or fails after lock_timeout. From then on the session neither waits
// for locks, nor survives being idle. It needs the fixed settings.
//
// The statement is locktables.sql, with three parallel arrays: the tables, whether their descendants are included, and
// the levels. It takes the highest level of each table, and raises that where earlier attempts have failed.
func (locks tableLocks) acquire() string {
	var names, recursing, levels []string
	for _, l := range locks {
		name, only := strings.CutPrefix(l.from, "ONLY ")
		// The name is empty for a table that the program has yet to create, and for an absent side of a foreign key.
		if name != "" {
			names = append(names, session.Literal(name))
			recursing = append(recursing, strconv.FormatBool(!only))
			levels = append(levels, fmt.Sprint(l.level))
		}
	}
	body := strings.NewReplacer("{hint}", session.Literal(lockHint), "{harmless wait}", harmlessWait).Replace(lockTablesSQL)
	return sqlscript.Do(fmt.Sprintf("DECLARE\n    names text[] := ARRAY[%s]::text[];\n    recursing boolean[] := '{%s}';\n    levels int[] := '{%s}';\n%s",
		commas(names...), commas(recursing...), commas(levels...), body))
}

// tableLocks returns the locks of the whole program: for its DDL, for the tables that it reads or writes, for the
// parents whose rows it locks, and for the children that it searches.
func (p *Program) tableLocks() tableLocks {
	locks := slices.Concat(p.objectLocks(), p.refreshLocks)
	for _, s := range p.steps {
		locks = append(locks, tableLock{s.destBeforeDDL.fromItem, accessShare})
		if !s.isWritten() {
			continue
		}
		locks = append(locks, tableLock{s.destBeforeDDL.fromItem, rowExclusive})
		if s.needsTableLock() {
			locks = append(locks, tableLock{s.destBeforeDDL.fromItem, exclusive})
		}
		for _, k := range s.foreignKeys {
			if s.addsKeys(k.child) {
				locks = append(locks, tableLock{k.parentToCheck().fromItem, rowShare})
			}
			if s.removesKeys(k.parent) {
				locks = append(locks, tableLock{k.child.fromItem, accessShare})
			}
		}
	}
	return locks
}

// needsTableLock reports whether row locks cannot protect the step: rows without a key are paired by counting them, a
// session that waited for a replaced row would take it for deleted, and nothing enforces a deferrable constraint.
func (s *step) needsTableLock() bool {
	deferred := func(k *constraint) bool { return k.deferrable && s.addsKeys(k.child) }
	return !s.hasKey() || s.mayUpdateByReinserting() || slices.ContainsFunc(s.dest.constraints, deferred)
}

// heldLocksQuery lists the user's relations on which this session holds up others, each with its report.Blocking. A
// partition counts as its table. It omits the relations that the transaction has created, whose OIDs follow that of its
// first temporary table.
const heldLocksQuery = `SELECT nspname, relname, CASE WHEN bool_or(mode = 'AccessExclusiveLock') THEN 'reads'
		WHEN bool_or(mode !~ '^Row') THEN 'writes' ELSE 'rows' END
	FROM pg_locks JOIN pg_class c ON c.oid = coalesce(pg_partition_root(relation)::oid, relation) JOIN pg_namespace n ON n.oid = relnamespace
	WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode NOT IN ('AccessShareLock', 'ShareUpdateExclusiveLock')
		AND (relkind IN ('r', 'p', 'm', 'v') OR (relkind = 'S' AND mode !~ '^Row')) AND nspname <> 'pg_catalog' AND relpersistence <> 't'
		AND relation::bigint - '` + conflictsTable + `'::regclass::bigint NOT BETWEEN 0 AND 1 << 24
	GROUP BY 1, 2 ORDER BY 1, 2`

// heldLocks returns the locks for the report. It needs the fixed settings.
func (d database) heldLocks() ([]report.Lock, error) {
	rows, err := session.Query(d.ctx, d.conn, heldLocksQuery)
	locks := []report.Lock{}
	for _, row := range rows {
		locks = append(locks, report.Lock{Table: pgcatalog.RelName{Schema: row[0], Relation: row[1]}.String(), Blocks: report.Blocking(row[2])})
	}
	return locks, err
}
