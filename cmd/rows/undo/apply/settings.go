package apply

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// The program switches between the settings of package sqlscript:
//
//   - It reads catalogs under UseFixedSettings.
//   - It matches rows under UseDatabasePath, where a value prints as the history printed it.
//   - It evaluates the expressions of constraints, whose text is part of its own statements, under UseDatabaseOutput.
//   - It writes rows and refreshes views under UseDatabaseSettings. These statements qualify every name, and convert
//     values with functions that have the fixed settings.
//
// Rows travel as text, which must not depend on settings such as DateStyle. The user's defaults, generated columns and
// indexes, however, must be computed as in the application's sessions. UseDatabasePath adds only the database's search
// path to the fixed settings, and UseDatabaseOutput also its time zone and output formats. This file has the wrappers
// that switch, and the functions that convert values under any settings.

// withExpressionSettings wraps statements that contain the expressions of checks, indexes or partitions, and print no
// value.
func withExpressionSettings(statements string) string {
	if statements == "" {
		return ""
	}
	return sqlscript.UseDatabaseOutput + statements + sqlscript.UseDatabasePath
}

// withApplicationSettings wraps statements for which PostgreSQL evaluates the user's expressions.
func withApplicationSettings(statements string) string {
	if statements == "" {
		return ""
	}
	return sqlscript.UseDatabaseSettings + statements + sqlscript.UseDatabasePath
}

// equalsOperator is = under any search path.
const equalsOperator = " OPERATOR(pg_catalog.=) "

// Changing settings for each value is slow, so the common types do without. The maps have their names in pg_catalog.
var (
	// plainTypes are read and printed alike under all settings.
	plainTypes = map[string]string{
		"boolean": "bool", "smallint": "int2", "integer": "int4", "bigint": "int8", "numeric": "numeric", "text": "text",
		"character varying": "varchar", "bpchar": "bpchar", "uuid": "uuid", "json": "json", "jsonb": "jsonb",
	}
	// formattedTypes depend only on sqlscript.OutputSettings.
	formattedTypes = map[string]string{
		"real": "float4", "double precision": "float8", "bytea": "bytea", "date": "date", "interval": "interval",
		"timestamp without time zone": "timestamp", "timestamp with time zone": "timestamptz",
	}
)

// Functions that print a value as under the fixed settings.
const (
	printFunction  = "pg_temp.everpage_print"
	formatFunction = "pg_temp.everpage_format" // for formattedTypes
)

// createPrinters creates those two functions. concat calls the output function of its argument's type.
func createPrinters() string {
	const create = "CREATE OR REPLACE FUNCTION %s(anyelement) RETURNS text LANGUAGE sql STABLE%s AS 'SELECT pg_catalog.concat($1)';\n"
	output := sqlscript.FixedClauses(sqlscript.OutputSettings...)
	return fmt.Sprintf(create, formatFunction, output) +
		fmt.Sprintf(create, printFunction, output+sqlscript.FixedClauses("lc_monetary", "quote_all_identifiers", "search_path"))
}

// currentTextUnderAnySettings is the text of a column of row t as under the fixed settings, whichever settings are in
// effect.
func currentTextUnderAnySettings(c column) string {
	switch {
	case plainTypes[c.baseType] != "":
		return currentText(c)
	case formattedTypes[c.baseType] != "":
		return currentTextBy(formatFunction, c)
	}
	return currentTextBy(printFunction, c)
}

// commonType returns the name in pg_catalog of a type that is read alike under all settings, and "" for others.
func (c column) commonType() string { return plainTypes[c.baseType] + formattedTypes[c.baseType] }

// reader names the temporary function that converts a text to the column's base type.
func (c column) reader() string {
	return fmt.Sprintf("pg_temp.everpage_read_%.8x", sha256.Sum256([]byte(c.baseType)))
}

// castUnderAnySettings converts a text expression to the column's base type, whichever settings are in effect.
func (c column) castUnderAnySettings(text string) string {
	if c.commonType() != "" {
		return text + "::pg_catalog." + c.commonType()
	}
	return c.reader() + "(" + text + ")"
}

// createReaders creates the functions of castUnderAnySettings.
func (all steps) createReaders() string {
	clauses := sqlscript.FixedClauses("array_nulls", "lc_monetary", "xmloption") + " SET search_path FROM CURRENT"
	var statements []string
	for _, s := range all {
		for _, c := range s.columns(s.plannedColumns()) {
			if s.isWritten() && c.commonType() == "" {
				statements = append(statements, fmt.Sprintf("CREATE OR REPLACE FUNCTION %s(text) RETURNS %s LANGUAGE sql STABLE STRICT%s AS %s;\n",
					c.reader(), c.baseType, clauses, session.Literal("SELECT $1::"+c.baseType)))
			}
		}
	}
	slices.Sort(statements)
	return strings.Join(slices.Compact(statements), "")
}

// cacheIndexes makes the session load the index expressions of the tables under the database's settings. It keeps them
// with their functions inlined and their constants folded. If matching loaded them first, the writes would compute
// index entries with constants from the fixed settings.
func (all steps) cacheIndexes() string {
	return withApplicationSettings(all.forWritten(func(s *step) string { return "PERFORM FROM " + s.dest.fromItem + " LIMIT 0;\n" }))
}
