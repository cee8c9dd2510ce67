package sortorder

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// Server is a session whose search path begins with pg_catalog, and whose client encoding is SQL_ASCII. It needs no
// privileges.
type Server struct {
	Major pg.Major
	Query func(ctx context.Context, sql string) ([][]string, error)
}

// On returns the Server of a connection.
func On(conn *pgconn.PgConn, major pg.Major) Server {
	return Server{major, func(ctx context.Context, sql string) ([][]string, error) { return session.Query(ctx, conn, sql) }}
}

// localeColumns names the columns of pg_database (prefix "dat") or pg_collation ("coll") that make a Locale: the
// provider, the locale for libc, that for ICU, and the rules. A name is empty if the major version has no such column.
func localeColumns(major pg.Major, prefix string) [4]string {
	columns := [4]string{"collprovider", prefix + "collate", prefix + "locale", prefix + "icurules"}
	if prefix == "dat" {
		columns[0] = "datlocprovider"
	}
	if major < 17 {
		columns[2] = prefix + "iculocale"
	}
	if major < 16 {
		columns[3] = ""
	}
	if major < 15 {
		columns[2] = columns[1]
		if prefix == "dat" {
			columns[0] = ""
		}
	}
	return columns
}

// localeOf makes a Locale from the values of localeColumns.
func localeOf(values []string) Locale {
	if values[0] == libc || values[0] == "" {
		return Locale{Provider: libc, Name: values[1]}
	}
	return Locale{Provider: values[0], Name: values[2], Rules: values[3]}
}

// selectLocale is localeColumns as a select list.
func (s Server) selectLocale(prefix string) string {
	columns := localeColumns(s.Major, prefix)
	for i, name := range columns {
		if name == "" {
			columns[i] = "NULL"
		}
	}
	return strings.Join(columns[:], "::text, ") + "::text"
}

// lender finds the collation from which a database of PostgreSQL 14 borrows its version.
const lender = "FROM pg_collation WHERE collprovider = 'c' AND collversion IS NOT NULL ORDER BY oid LIMIT 1"

// Collations returns the database's own collation and those with the given OIDs, unless all machines agree on them.
func (s Server) Collations(ctx context.Context, oids []string) ([]Collation, error) {
	return s.collations(ctx, fmt.Sprintf("oid = ANY ('{%s}')", strings.Join(oids, ",")))
}

func (s Server) collations(ctx context.Context, condition string) (list []Collation, _ error) {
	version := "datcollversion"
	if s.Major < 15 {
		version = "(SELECT collversion " + lender + ")"
	}
	rows, err := s.Query(ctx, fmt.Sprintf(`
		SELECT %d::oid, datname, 'pg_catalog."default"', %s, %s FROM pg_database WHERE datname = current_database()
		UNION ALL
		SELECT oid, current_database(), collnamespace::regnamespace || '.' || quote_ident(collname), collversion, %s
		FROM pg_collation WHERE %s ORDER BY 1`, DefaultCollation, version, s.selectLocale("dat"), s.selectLocale("coll"), condition))
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		oid, err := strconv.ParseUint(row[0], 10, 32)
		if err != nil {
			return nil, err
		}
		c := Collation{OID: pg.Oid(oid), Database: row[1], Name: row[2], Version: row[3], Locale: localeOf(row[4:])}
		c.Borrowed = s.Major < 15 && c.OID == DefaultCollation
		if c.Borrowed && !c.Locale.versioned() {
			c.Version = ""
		}
		if !c.Locale.portable() {
			list = append(list, c)
		}
	}
	return list, nil
}

// orderSQL is an expression for Sample.Order under a collation, in hexadecimal. It is one line of ASCII but for the name.
func orderSQL(collation string) string {
	encoded := make([]string, len(words))
	for i, word := range words {
		encoded[i] = hex.EncodeToString([]byte(word))
	}
	return `(SELECT string_agg(lpad(to_hex(n - 1), 2, '0'), '' ORDER BY convert_from(word, 'UTF8') COLLATE ` + collation + `, word) ` +
		`FROM unnest('{` + strings.Join(encoded, ",") + `}'::text[]) WITH ORDINALITY w (hex, n), decode(hex, 'hex') word ` +
		`WHERE getdatabaseencoding() = 'UTF8' OR length(word, 'UTF8') = length(word))`
}

// sample has the server sort the words. The order is empty if a named collation has a recorded version and the library
// has none, as with musl. PostgreSQL refuses to use such a collation.
func (s Server) sample(ctx context.Context, c Collation) (Sample, error) {
	var version string
	switch {
	case !c.Locale.versioned():
		version = "SELECT NULL"
	case c.Borrowed:
		version = "SELECT pg_collation_actual_version((SELECT oid " + lender + "))"
	case c.OID == DefaultCollation:
		version = "SELECT pg_database_collation_actual_version(oid) FROM pg_database WHERE datname = current_database()"
	default:
		version = fmt.Sprintf("SELECT pg_collation_actual_version(%d)", c.OID)
	}
	rows, err := s.Query(ctx, version)
	if err != nil {
		return Sample{}, err
	}
	sample := Sample{Locale: c.Locale, Version: rows[0][0]}
	if c.OID != DefaultCollation && c.Version != "" && sample.Version == "" {
		return sample, nil
	}
	if rows, err = s.Query(ctx, "SELECT "+orderSQL(c.Name)); err != nil {
		return Sample{}, err
	}
	sample.Order, err = hex.DecodeString(rows[0][0])
	return sample, err
}

// Refused reports whether a server will never answer a query of this package, because it lacks a locale or the role lacks
// a privilege.
func Refused(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}
	const accessRuleViolation, notSupported = "42", "0A"
	return session.Unsupported(err) || strings.HasPrefix(e.Code, accessRuleViolation) || strings.HasPrefix(e.Code, notSupported)
}

// Compare judges collations on a server that runs on this machine.
func (s Server) Compare(ctx context.Context, r Record, collations []Collation) (list Findings, _ error) {
	for _, c := range collations {
		local, err := s.sample(ctx, c)
		switch {
		case Refused(err):
			list = append(list, untried(c, err))
		case err != nil:
			return nil, err
		default:
			list = append(list, r.judge(c, local))
		}
	}
	return list, nil
}

// Candidate is a collation for a trial.
type Candidate struct {
	Collation
	used bool
}

// maxSamples bounds a trial. Some systems have hundreds of locales.
const maxSamples = 16

// Candidates chooses the collations of a trial, without connecting to other databases. First come those with the locale
// of any database, or of an index or a partition key in this one. Columns elsewhere may have any other, so the rest is
// filled with ICU's root locale and the locales of the C library. A role that may not read the catalogs gets none.
func (s Server) Candidates(ctx context.Context) ([]Candidate, error) {
	permitted, err := s.Query(ctx, `SELECT bool_and(has_any_column_privilege(catalog, 'select'))
		FROM unnest('{pg_database, pg_collation, pg_index, pg_partitioned_table}'::regclass[]) catalog`)
	if err != nil {
		return nil, err
	}
	if permitted[0][0] != "t" { // the server would log an error
		return nil, nil
	}
	rows, err := s.Query(ctx, fmt.Sprintf(`SELECT %s FROM pg_database WHERE datallowconn
		UNION SELECT %s FROM pg_collation WHERE oid IN (SELECT unnest(indcollation::oid[]) FROM pg_index
			UNION ALL SELECT unnest(partcollation::oid[]) FROM pg_partitioned_table)`,
		s.selectLocale("dat"), s.selectLocale("coll")))
	if err != nil {
		return nil, err
	}
	used := map[Locale]bool{}
	for _, row := range rows {
		used[localeOf(row).canonical()] = true
	}
	// Trying a collation that this session cannot use would put an error into the server's log. That includes "unicode"
	// in a build without ICU; other builds have its locale under a second name.
	all, err := s.collations(ctx, `collencoding IN (-1, pg_char_to_encoding(getdatabaseencoding())) AND collname <> 'unicode'
		AND has_schema_privilege(collnamespace, 'usage') AND (collprovider <> 'i' OR getdatabaseencoding() <> 'SQL_ASCII')`)
	if err != nil {
		return nil, err
	}
	var inUse, root, others []Candidate
	seen := map[Locale]bool{}
	for _, c := range all {
		l := c.Locale.canonical()
		switch {
		case seen[l]:
		case used[l]:
			inUse = append(inUse, Candidate{c, true})
		case l == Locale{Provider: icu, Name: "und"}:
			root = append(root, Candidate{c, false})
		case l.Provider == libc:
			others = append(others, Candidate{c, false})
		}
		seen[l] = true
	}
	chosen := slices.Concat(inUse, root, others)
	return chosen[:min(len(chosen), maxSamples)], nil
}

// Try has the server sort by each candidate that it can use.
func (s Server) Try(ctx context.Context, candidates []Candidate) (Trial, error) {
	t := Trial{Major: s.Major}
	for _, c := range candidates {
		sample, err := s.sample(ctx, c.Collation)
		if Refused(err) {
			continue
		}
		if err != nil {
			return Trial{}, err
		}
		sample.Used = c.used
		t.add(sample)
	}
	return t, nil
}
