package sqlscript

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
)

// A transaction that Begin has started switches between fixed settings, under which values convert to and from text
// exactly, and the database's own, under which its defaults, generated columns, indexes, checks and views have their
// usual results. Each switch is a list of statements that is valid in both SQL and PL/pgSQL, under any settings.
var (
	// UseFixedSettings returns to the settings of Begin. The search path is pg_catalog.
	UseFixedSettings = setLocal(fixedSettings())

	// UseDatabaseSettings adopts all of the database's settings. A statement that runs under them must qualify every
	// function, operator and type, and must not convert values to or from text.
	UseDatabaseSettings = adopt(slices.Sorted(maps.Keys(fixedSettings())))

	// UseDatabasePath keeps the fixed settings, but appends the database's search path to pg_catalog. Even to plan a query
	// on a table, PostgreSQL may have to look up the names in a function of one of its indexes. A statement must qualify
	// the functions and operators for whose argument types pg_catalog has no exact match.
	UseDatabasePath = UseFixedSettings + perform("pg_catalog.set_config('search_path', pg_catalog.concat_ws(', ', 'pg_catalog', "+
		"nullif(pg_catalog.btrim("+saved("search_path")+"), '')), true)")

	// UseOnlyDatabasePath replaces the search path with the database's. A statement must qualify every name.
	UseOnlyDatabasePath = adopt([]string{"search_path"})

	// UseDatabaseOutput is UseDatabasePath with the database's time zone and output formats. Text that was printed under
	// the fixed settings, be it a value or SQL from pg_dump or pg_get_expr, is still read exactly.
	UseDatabaseOutput = UseDatabasePath + adopt(OutputSettings)
)

// OutputSettings change how values are printed, but not how the text of the fixed settings is read.
var OutputSettings = []string{"bytea_output", "datestyle", "extra_float_digits", "intervalstyle", "timezone"}

func fixedSettings() map[string]string {
	settings := session.Formats()
	maps.Copy(settings, map[string]string{"search_path": "pg_catalog", "timezone": "UTC", "transform_null_equals": "off"})
	return settings
}

// FixedClauses returns the SET clauses of a function that runs under some of the fixed settings.
func FixedClauses(names ...string) (sql string) {
	settings := fixedSettings()
	for _, name := range names {
		sql += fmt.Sprintf(" SET %s = %s", name, session.Literal(settings[name]))
	}
	return sql
}

func setLocal(settings map[string]string) string {
	var statements []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		statements = append(statements, fmt.Sprintf("SET LOCAL %s = %s;", name, session.Literal(settings[name])))
	}
	return strings.Join(statements, " ") + "\n"
}

// perform returns a statement that evaluates expressions and discards the result, in both SQL and PL/pgSQL.
func perform(expressions string) string {
	return "DO $set$ BEGIN PERFORM " + expressions + "; END $set$;\n"
}

// savedPrefix begins the names of the custom parameters in which Begin saves the database's settings, such as
// everpage.database_timezone.
const savedPrefix = "everpage.database_"

func saved(name string) string { return "pg_catalog.current_setting('" + savedPrefix + name + "')" }

// adopt returns a statement that gives some settings their saved values, within the transaction.
func adopt(names []string) string {
	return perform(fmt.Sprintf("pg_catalog.set_config(s, pg_catalog.current_setting(pg_catalog.concat('%s', s)), true) "+
		"FROM pg_catalog.unnest('{%s}'::pg_catalog.text[]) s", savedPrefix, strings.Join(names, ",")))
}

// UnderDatabaseSettings encloses a statement that has no constants, and names no function or operator.
func UnderDatabaseSettings(sql string) string {
	return UseDatabaseSettings + sql + ";\n" + UseFixedSettings
}
