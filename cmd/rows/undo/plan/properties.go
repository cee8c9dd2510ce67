package plan

import (
	"context"
	_ "embed"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi"
)

// This file reads what the shared catalogs said about a dropped database: its locale, owner, limits, grants and
// settings. Each comes with the statement that restores it.

//go:embed properties.sql
var propertiesQuery string

// PropertyKind decides when a property is restored. A rebuilt database gets all, and a successor only grants and
// settings.
type PropertyKind string

const (
	PropertyCreation  PropertyKind = "creation"  // CREATE DATABASE, with the encoding and locale
	PropertyAttribute PropertyKind = "attribute" // a successor keeps its own
	PropertyGrant     PropertyKind = "grant"
	PropertySetting   PropertyKind = "setting"
	PropertyClosed    PropertyKind = "closed"  // no statement: the database accepted no connections
	PropertyPrivate   PropertyKind = "private" // no statement: PUBLIC could not connect
)

// Property is something that the shared catalogs say about a database. See properties.sql.
type Property struct {
	kind       PropertyKind
	Label      string                   // for the report
	head, tail string                   // its statement, before and after the name of the database
	Present    string                   // a condition under which the session's database has it
	setting    sqlscript.PendingSetting // of a PropertySetting: its role, name and value
}

// Statement returns the SQL that gives the property to a database.
func (p Property) Statement(database string) string {
	return p.head + " " + pgx.Identifier{database}.Sanitize() + " " + p.tail
}

// Properties are those of one database.
type Properties []Property

// Of returns the properties of some kinds.
func (all Properties) Of(kinds ...PropertyKind) Properties {
	return slices.DeleteFunc(slices.Clone(all), func(p Property) bool { return !slices.Contains(kinds, p.kind) })
}

// Statements returns the SQL that gives all the properties to a database.
func (all Properties) Statements(database string) (sql string) {
	for _, p := range all {
		sql += p.Statement(database) + ";\n"
	}
	return sql
}

// Settings returns the defaults that the database gave its sessions.
func (all Properties) Settings() (list []sqlscript.PendingSetting) {
	for _, p := range all.Of(PropertySetting) {
		list = append(list, p.setting)
	}
	return list
}

// readProperties returns the properties that the dropped database had before the transactions. The query runs on a
// clone, and returns the fields of Property in their order.
func (o *Outline) readProperties(ctx context.Context) (all Properties, _ error) {
	err := o.Source.Clone(ctx, pageapi.Position{Branch: o.Now.Branch, LSN: o.beforeDrop()}, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		rows, err := session.Query(ctx, conn, propertiesQuery, formatOID(o.DroppedDatabase.OID))
		for _, r := range rows {
			setting := sqlscript.PendingSetting{Role: r[5], Name: r[6], Value: r[7]}
			all = append(all, Property{PropertyKind(r[0]), r[1], r[2], r[3], r[4], setting})
		}
		return err
	})
	if err == nil && len(all) == 0 {
		err = o.RefuseDatabase("it is newer than the first selected transaction")
	}
	return all, err
}
