package apply

import (
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// This file has the small builders of SQL and PL/pgSQL that all other files use.

// block runs PL/pgSQL statements.
func block(statements string) string {
	return sqlscript.Do("#variable_conflict use_column\nDECLARE\n    everpage_count bigint;\n    everpage_again boolean;\n" +
		"    everpage_name text;\nBEGIN\n" + statements + "END")
}

func raise(message, hint string) string { return sqlscript.Raise(message, hint) }

func commas(items ...string) string { return strings.Join(items, ", ") }

// allRows is the empty condition, for a function that passes it to allOf.
const allRows = ""

// allOf joins conditions with AND. It ignores empty ones.
func allOf(conditions ...string) string { return joinConditions(conditions, " AND ", "true") }

// anyOf joins conditions with OR. It ignores empty ones.
func anyOf(conditions ...string) string { return joinConditions(conditions, " OR ", "false") }

func joinConditions(conditions []string, operator, empty string) string {
	conditions = slices.DeleteFunc(slices.Clone(conditions), func(c string) bool { return c == "" })
	if len(conditions) == 0 {
		return empty
	}
	return "(" + strings.Join(conditions, operator) + ")"
}

// textArray is an array of texts that are compared byte by byte.
func textArray(items []string) string {
	return "(ARRAY[" + commas(items...) + `]::pg_catalog.text[] COLLATE pg_catalog."C")`
}

func failIf(condition, message, hint string) string {
	return "IF " + condition + " THEN\n    " + raise(message, hint) + "\nEND IF;\n"
}

// untilStable repeats statements until none of them sets everpage_again.
func untilStable(statements string) string {
	if statements == "" {
		return ""
	}
	return "LOOP\neverpage_again := false;\n" + statements + "EXIT WHEN NOT everpage_again;\nEND LOOP;\n"
}

func notExists(from, condition string) string {
	return "NOT EXISTS (SELECT FROM " + from + " WHERE " + condition + ")"
}

func formatOID(oid pg.Oid) string { return strconv.FormatUint(uint64(oid), 10) }
