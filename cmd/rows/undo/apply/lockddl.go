package apply

import (
	"regexp"
	"strings"
)

// This file derives from the text of DDL which existing tables it will lock, so that an attempt can take all its locks
// at the start.

// objectLocks returns the locks that restoring the objects takes on existing tables.
func (p *Program) objectLocks() (locks tableLocks) {
	for _, sql := range p.schedule.Statements {
		locks = append(locks, locksOfDDL(sql)...)
	}
	// The program also reverts the renames of rolled-back migrations and lossy changes of type, outside of the
	// schedule.
	for _, rename := range p.plan.Restoration.Migrations.Renames {
		locks = append(locks, tableLock{rename.Relation(), accessExclusive})
	}
	for _, t := range p.restoredTypes {
		locks = append(locks, tableLock{t.table, accessExclusive})
	}
	return locks
}

// ddlLocks match statements as pg_dump writes them, and capture the tables. The first match counts.
// CREATE INDEX needs only SHARE, but gets the next stronger mode, since each lockLevel must include the lower ones.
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

// ddlPattern matches the beginning of a statement. {name} stands for an identifier, and {table} captures a qualified
// name with its ONLY.
func ddlPattern(text string) *regexp.Regexp {
	const name = `(?:\w+|(?:"[^"]*")+)`
	return regexp.MustCompile(`(?s)^\s*` + strings.NewReplacer("{name}", name, "{table}", `((?:ONLY )?`+name+`\.`+name+`)`).Replace(text))
}

// locksOfDDL returns the locks that the statements for one object take. A lock that it misses is taken when its statement
// runs; if the table is busy then, the attempt is repeated.
func locksOfDDL(sql string) (locks tableLocks) {
	for statement := range strings.SplitSeq(sql, ";\n") {
		if routinePattern.MatchString(statement) {
			break // the split has cut up its body, whose statements do not run; the rest concerns the same routine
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
