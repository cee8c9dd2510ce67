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

func perform(expressions string) string {
	return "DO $set$ BEGIN PERFORM " + expressions + "; END $set$;\n"
}

const savedPrefix = "everpage.database_"

func saved(name string) string { return "pg_catalog.current_setting('" + savedPrefix + name + "')" }

// AssumeDatabaseSetting returns a statement that follows Begin, and replaces one of the database's settings. It returns ""
// for a setting that is never switched.
func AssumeDatabaseSetting(name, value string) string {
	if _, switched := fixedSettings()[name]; !switched {
		return ""
	}
	return "SET LOCAL " + savedPrefix + name + " = " + session.Literal(value) + ";\n"
}

func adopt(names []string) string {
	return perform(fmt.Sprintf("pg_catalog.set_config(s, pg_catalog.current_setting(pg_catalog.concat('%s', s)), true) "+
		"FROM pg_catalog.unnest('{%s}'::pg_catalog.text[]) s", savedPrefix, strings.Join(names, ",")))
}

// saveDatabaseSettings records what a new session of this role gets, and leaves the search path at pg_catalog. Formats
// that the client asked for, as with PGTZ, are not the database's: they count only if the role cannot read the server's.
func saveDatabaseSettings() string {
	settings := fixedSettings()
	delete(settings, "search_path")
	return Do(fmt.Sprintf(`DECLARE
    names pg_catalog.text[] := '{%[2]s}';
    s pg_catalog.record;
    own pg_catalog.text;
BEGIN
    SET LOCAL search_path TO DEFAULT;
    PERFORM pg_catalog.set_config('%[1]ssearch_path', pg_catalog.current_setting('search_path'), true);
    SET LOCAL search_path = pg_catalog;
    PERFORM set_config(unnest(names), NULL, true);
    FOR s IN SELECT lower(name COLLATE "C") AS name, setting, boot_val, source FROM pg_settings WHERE lower(name COLLATE "C") = ANY (names) LOOP
        own := NULL;
        IF s.source = 'client' THEN
            SELECT option_value INTO own FROM pg_db_role_setting, pg_options_to_table(setconfig)
            WHERE lower(option_name COLLATE "C") = s.name AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))
                AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
            ORDER BY setrole DESC, setdatabase DESC;
            IF own IS NULL AND current_setting('is_superuser')::boolean THEN
                SELECT setting INTO own FROM pg_file_settings WHERE lower(name COLLATE "C") = s.name AND error IS NULL ORDER BY seqno DESC;
                own := coalesce(own, s.boot_val);
            END IF;
            BEGIN
                own := set_config(s.name, own, true);
            EXCEPTION WHEN invalid_parameter_value THEN own := NULL; -- a locale that this machine lacks
            END;
        END IF;
        PERFORM set_config('%[1]s' || s.name, coalesce(own, s.setting), true);
    END LOOP;
END`, savedPrefix, strings.Join(slices.Sorted(maps.Keys(settings)), ","))) + ";\n"
}
