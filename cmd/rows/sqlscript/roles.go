package sqlscript

import (
	_ "embed"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
)

// This file decides which settings are the database's.
//
// They are those of a new session of one role: the connecting one, unless the user names another. Formats that a client
// requests, as with PGTZ, are not among them. A setting is in doubt if the session cannot read its value, or if no role was
// named and those that can connect differ in it. That matters only where a stored value is computed from it, so Begin just
// records the doubt, and CheckWritten fails if the transaction wrote such a relation.

// Settings selects the database's settings.
type Settings struct {
	Role    string           // in UTF-8; empty for the connecting role
	Pending []PendingSetting // those that the transaction is going to add to the database, unless it has them
}

// PendingSetting is one of ALTER DATABASE SET or ALTER ROLE IN DATABASE SET.
type PendingSetting struct {
	Role        string // quoted as in SQL; empty for all roles
	Name, Value string // the name is in lower case
}

var (
	//go:embed savesettings.sql
	saveSettings string

	//go:embed checksettings.sql
	checkSettings string
)

// doubtPrefix begins the names of the custom parameters in which Begin records a doubt about a format, one about the
// search path, and the roles that differ.
const doubtPrefix = "everpage.doubt_"

var (
	// CheckWritten fails if a relation that the transaction wrote has values that depend on a setting in doubt. It runs
	// under the fixed settings, after the last write. It goes by locks, so it can also run once those are taken.
	CheckWritten = check(`oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid()
                AND mode IN ('RowExclusiveLock', 'ShareLock', 'AccessExclusiveLock'))`)

	// CheckDatabase is like CheckWritten for all relations, before the database is copied.
	CheckDatabase = check("true")
)

// check returns the block of checksettings.sql for the relations that meet the SQL condition scope.
func check(scope string) string {
	values := strings.NewReplacer("@doubt", session.Literal(doubtPrefix), "@scope", scope, "@state", session.Literal(doubtState))
	return Do(values.Replace(strings.TrimSpace(checkSettings))) + ";\n"
}

// save returns the block of savesettings.sql, which records the settings and the doubts about them in custom parameters.
// It leaves the search path at pg_catalog. The role's name is written in hex, which is valid in every client encoding.
func (s Settings) save() string {
	var pending string
	for _, p := range s.Pending {
		pending += fmt.Sprintf(" UNION ALL SELECT ARRAY[%s, %s, %s]", session.Literal(p.Role), session.Literal(p.Name), session.Literal(p.Value))
	}
	values := strings.NewReplacer(
		"@names", "'{"+strings.Join(slices.Sorted(maps.Keys(fixedSettings())), ",")+"}'",
		"@role", fmt.Sprintf("pg_catalog.convert_from(pg_catalog.decode('%x', 'hex'), 'UTF8')", s.Role),
		" @pending", pending,
		"@saved", session.Literal(savedPrefix),
		"@doubt", session.Literal(doubtPrefix),
	)
	return Do(values.Replace(strings.TrimSpace(saveSettings))) + ";\n"
}
