package undo

import (
	_ "embed"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi/pgcatalog"
)

// This file decides which tables and rows an attempt locks.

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

// harmlessWait is a lock_timeout that ends before any session checks for a deadlock. A session does that once, when it
// has waited for deadlock_timeout.
const harmlessWait = `(SELECT greatest(1, 1000 * extract(epoch FROM least(t / 4, (SELECT min(waitstart) + t / 2 - clock_timestamp() FROM pg_locks
    WHERE waitstart > clock_timestamp() - t * 2))))::int::text FROM CAST(current_setting('deadlock_timeout') AS interval) t)`

// acquire returns a statement that takes all locks, or fails after lock_timeout. From then on the session neither waits
// for locks, nor survives being idle. It needs the fixed settings.
func (locks tableLocks) acquire() string {
	var names, recursing, levels []string
	for _, l := range locks {
		name, only := strings.CutPrefix(l.from, "ONLY ")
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

// tableLocks returns the locks of the whole program.
func (p *Program) tableLocks() tableLocks {
	locks := slices.Concat(p.objectLocks(), p.refreshLocks)
	for _, s := range p.steps {
		locks = append(locks, tableLock{s.found.from, accessShare})
		if s.role != roleTarget {
			continue
		}
		locks = append(locks, tableLock{s.found.from, rowExclusive})
		if s.excludesWriters() {
			locks = append(locks, tableLock{s.found.from, exclusive})
		}
		for _, k := range s.foreignKeys {
			if s.addsKeys(k.child) {
				locks = append(locks, tableLock{k.referenced().from, rowShare})
			}
			if s.removesKeys(k.parent) {
				locks = append(locks, tableLock{k.child.from, accessShare})
			}
		}
	}
	return locks
}

// excludesWriters reports whether row locks cannot protect the step: rows without a key are paired by counting them, a
// session that waited for a replaced row would take it for deleted, and nothing enforces a deferrable constraint.
func (s *step) excludesWriters() bool {
	deferred := func(k *constraint) bool { return k.deferrable && s.addsKeys(k.child) }
	return s.key == nil || s.markReplaced() != "" || slices.ContainsFunc(s.now.constraints, deferred)
}

// objectLocks returns the locks that restoring the objects takes on existing tables.
func (p *Program) objectLocks() (locks tableLocks) {
	for _, sql := range p.objects.schedule.Statements {
		locks = append(locks, locksOfDDL(sql)...)
	}
	for _, t := range p.objects.retyped {
		locks = append(locks, tableLock{t.table, accessExclusive})
	}
	return locks
}

// ddlLocks match statements as pg_dump writes them, and capture the tables. The first match counts.
var ddlLocks = []struct {
	pattern *regexp.Regexp
	level   lockLevel
}{
	{ddlPattern(`ALTER TABLE {table}\s+ADD CONSTRAINT {name} FOREIGN KEY .*? REFERENCES {table}`), shareRowExclusive},
	{ddlPattern(`ALTER TABLE {table} (?:ATTACH PARTITION|VALIDATE CONSTRAINT)`), shareUpdateExclusive},
	{ddlPattern(`ALTER TABLE {table} (?:ENABLE|DISABLE)(?: ALWAYS| REPLICA)? TRIGGER`), shareRowExclusive},
	{ddlPattern(`ALTER TABLE {table}`), accessExclusive},
	{ddlPattern(`CREATE (?:UNIQUE INDEX|INDEX|TRIGGER|CONSTRAINT TRIGGER) {name} (?:.*? )??ON {table}`), shareRowExclusive},
	{ddlPattern(`(?:CREATE|ALTER) POLICY {name} ON {table}`), accessExclusive},
	{ddlPattern(`(?:DROP TRIGGER {name} ON|CREATE OR REPLACE VIEW) {table}`), accessExclusive},
	{ddlPattern(`CREATE RULE {name} AS\s+ON \w+ TO {table}`), accessExclusive},
	{ddlPattern(`CREATE TABLE .*\nINHERITS \({table}`), shareUpdateExclusive},
	{ddlPattern(`CREATE STATISTICS .* FROM {table}`), shareUpdateExclusive},
	{ddlPattern(`ALTER PUBLICATION {name} ADD TABLE {table}`), shareUpdateExclusive},
}

var routinePattern = ddlPattern(`CREATE (?:OR REPLACE )?(?:FUNCTION|PROCEDURE) `)

func ddlPattern(text string) *regexp.Regexp {
	const name = `(?:\w+|(?:"[^"]*")+)`
	return regexp.MustCompile(`(?s)^\s*` + strings.NewReplacer("{name}", name, "{table}", `((?:ONLY )?`+name+`\.`+name+`)`).Replace(text))
}

// locksOfDDL returns the locks that some statements take. One that it misses only makes the attempt fail if it is busy.
func locksOfDDL(sql string) (locks tableLocks) {
	for statement := range strings.SplitSeq(sql, ";\n") {
		if routinePattern.MatchString(statement) {
			break // the statements of its body do not run
		}
		for _, d := range ddlLocks {
			match := d.pattern.FindStringSubmatch(statement)
			if match == nil {
				continue
			}
			for _, from := range match[1:] {
				locks = append(locks, tableLock{from, d.level})
			}
			break
		}
	}
	return locks
}

// lockedExclusively tests whether no other session can write or lock the rows of a table.
func (all steps) lockedExclusively(oid string) string {
	if slices.ContainsFunc(all, func(s *step) bool { return s.now.oid == oid && s.found.oid == "" }) {
		return "true" // the program creates it
	}
	return fmt.Sprintf("('%s'::pg_catalog.oid = ANY (pg_catalog.current_setting('everpage.exclusive')::pg_catalog.oid[]))", oid)
}

// manyRows is the number of rows from which locking them is not tried again: one of them is likely to be busy each time.
const manyRows = 10_000

// lockRows runs a statement that creates the step's plan from the rows t, and locks those.
func (s *step) lockRows(create string) string {
	if s.role != roleTarget || s.excludesWriters() || (!s.has(updateRow) && !s.has(deleteRow)) {
		return create + ";\n"
	}
	mode := "FOR NO KEY UPDATE"
	if s.has(deleteRow) || len(s.returned) > 0 {
		mode = "FOR UPDATE" // keeps new children out
	}
	locking := create + " " + mode + " OF t NOWAIT;\n"
	if s.rows < manyRows {
		skipped := fmt.Sprintf("SELECT t.tableoid AS rel, t.ctid AS tid FROM %s s JOIN %s t ON %s WHERE %s AND s.n NOT IN (SELECT n FROM %s)",
			s.staged, s.now.from, s.sameKey(field("s.new")), matchable, s.plan)
		locking = create + " " + mode + " OF t SKIP LOCKED;\n" + failIfBusy(skipped, mode)
	}
	return fmt.Sprintf("IF %s THEN\n%s;\nELSE\n%sEND IF;\n", steps{s}.lockedExclusively(s.now.oid), create, locking)
}

// lockParents returns statements that lock the rows to which planned rows will refer, as far as those are free, and
// statements that end the attempt if one that is still needed was busy, or has appeared since.
func (all steps) lockParents() (lock, check string) {
	for _, s := range all {
		for _, k := range s.foreignKeys {
			parent := k.referenced()
			if s.role != roleTarget || parent.root == "" || !s.addsKeys(k.child) {
				continue
			}
			mode := "FOR KEY SHARE"
			if k.former {
				mode = "FOR SHARE" // its key may no longer have a unique index
			}
			rows := fmt.Sprintf("(SELECT DISTINCT %s FROM %s c) c JOIN %s p ON %s", k.child.keyNames("c"),
				s.planned(k.child, s.carried(), "after", "action <> 'd' AND selected"), parent.current(), k.compare("p", "c", k.operators))
			key := fmt.Sprintf(`ROW(%s, %s)::pg_catalog.text COLLATE "C"`, session.Literal(fmt.Sprint(parent.from, parent.columns)), parent.keyNames("p"))
			// EXCEPT takes linear time, whatever the estimates are.
			missed := fmt.Sprintf("SELECT %s FROM %s EXCEPT TABLE %s", key, rows, parentsTable)
			needed := "IF NOT " + all.lockedExclusively(parent.root) + " THEN\n"
			lock += fmt.Sprintf("%sINSERT INTO %s SELECT %s FROM %s %s OF p SKIP LOCKED;\nEND IF;\n", needed, parentsTable, key, rows, mode)
			check += fmt.Sprintf("%sFOR everpage_name IN %s LOOP\n%sRAISE lock_not_available;\nEND LOOP;\nEND IF;\n", needed, missed,
				failIfBusy("SELECT p.rel, p.tid FROM "+rows+" WHERE "+key+" = everpage_name", mode))
		}
	}
	return lock, check
}

// Lock tells whom the undo makes wait for a table, until it commits.
type Lock struct {
	Table  string   `json:"table"`
	Blocks Blocking `json:"blocks"`
}

// Blocking is the work that a Lock holds up.
type Blocking string

// The values of Blocking. Each includes the ones before.
const (
	BlocksRows   Blocking = "rows" // writes of the rows that the undo writes or refers to
	BlocksWrites Blocking = "writes"
	BlocksReads  Blocking = "reads"
)

// heldLocksQuery omits the relations that the transaction has created, whose OIDs follow that of its first table.
const heldLocksQuery = `SELECT nspname, relname, CASE WHEN bool_or(mode = 'AccessExclusiveLock') THEN 'reads'
		WHEN bool_or(mode !~ '^Row') THEN 'writes' ELSE 'rows' END
	FROM pg_locks JOIN pg_class c ON c.oid = coalesce(pg_partition_root(relation)::oid, relation) JOIN pg_namespace n ON n.oid = relnamespace
	WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode NOT IN ('AccessShareLock', 'ShareUpdateExclusiveLock')
		AND (relkind IN ('r', 'p', 'm', 'v') OR (relkind = 'S' AND mode !~ '^Row')) AND nspname <> 'pg_catalog' AND relpersistence <> 't'
		AND relation::bigint - '` + conflictsTable + `'::regclass::bigint NOT BETWEEN 0 AND 1 << 24
	GROUP BY 1, 2 ORDER BY 1, 2`

// heldLocks needs the fixed settings.
func (d database) heldLocks() ([]Lock, error) {
	rows, err := session.Query(d.ctx, d.conn, heldLocksQuery)
	locks := []Lock{}
	for _, row := range rows {
		locks = append(locks, Lock{pgcatalog.RelName{Schema: row[0], Relation: row[1]}.String(), Blocking(row[2])})
	}
	return locks, err
}
