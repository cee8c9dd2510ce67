// Package session configures the SQL sessions that Everpage itself opens on a clone. The source's ALTER DATABASE SET and
// ALTER ROLE SET apply to these sessions too, and must not change what they see or whether they finish. Parameters of the
// startup packet take precedence over both.
package session

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/wal/pg"
)

// Formats returns the settings under which every value has a text form that any server reads back exactly.
// The encoding is not among them.
func Formats() map[string]string {
	return map[string]string{
		"datestyle": "ISO", "intervalstyle": "postgres", "extra_float_digits": "3", "bytea_output": "hex", "lc_monetary": "C",
		"standard_conforming_strings": "on", "array_nulls": "on", "xmloption": "content", "quote_all_identifiers": "off",
	}
}

// Params returns the startup parameters of a superuser's session on a server of the given major version. The search path
// is pg_catalog alone, so that no function or operator of the source's users runs in place of a built-in one.
func Params(major pg.Major) map[string]string {
	p := map[string]string{
		"client_encoding": "SQL_ASCII", // names and values as they are stored, without a conversion that could fail
		"role":            "none", "row_security": "off", "search_path": "pg_catalog",
		"default_transaction_read_only": "off", "default_transaction_isolation": "read committed", "default_transaction_deferrable": "off",
		"statement_timeout": "0", "lock_timeout": "0", "idle_in_transaction_session_timeout": "0", "idle_session_timeout": "0",
		"lc_messages": "C", "exit_on_error": "off", "temp_file_limit": "-1", "session_preload_libraries": "", "local_preload_libraries": "",
		"default_tablespace": "", "temp_tablespaces": "", "default_table_access_method": "heap", "transform_null_equals": "off",
		// Each of these can hide or reorder rows without an error.
		"zero_damaged_pages": "off", "ignore_checksum_failure": "off", "gin_fuzzy_search_limit": "0", "synchronize_seqscans": "off",
	}
	maps.Copy(p, Formats())
	if major >= 17 {
		p["transaction_timeout"], p["event_triggers"] = "0", "off"
	}
	return p
}

// lockTimeoutMS bounds a user's query. Nobody else works on a private clone, so a lock that is not granted soon never is.
const lockTimeoutMS = 30_000

// ForDatabase returns a copy of config, which has Params, for a session in which the database's own views and functions
// mean what they meant on the source: it keeps the database's search path and its order of day and month.
func ForDatabase(config *pgconn.Config, database string) *pgconn.Config {
	c := config.Copy()
	c.Database = database
	delete(c.RuntimeParams, "search_path")
	delete(c.RuntimeParams, "datestyle")
	c.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error { return Exec(ctx, conn, "SET datestyle = ISO") }
	return c
}

// ForQuery is ForDatabase for a query that the user wrote. Views apply the row security policies of their owners.
func ForQuery(config *pgconn.Config, database string) *pgconn.Config {
	c := ForDatabase(config, database)
	delete(c.RuntimeParams, "lc_monetary")
	c.RuntimeParams["row_security"] = "on"
	c.RuntimeParams["lock_timeout"] = strconv.Itoa(lockTimeoutMS)
	return c
}

// Unsupported reports whether err says that this machine lacks a locale or a shared library that the source has. That
// says nothing about the data.
func Unsupported(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}

	return e.File == "dfmgr.c" || strings.HasPrefix(e.File, "pg_locale") || e.Routine == "CheckMyDatabase" && e.Detail != ""
}
