package undo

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

//go:embed properties.sql
var propertiesQuery string

type propertyKind string

const (
	propertyCreation  propertyKind = "creation"
	propertyAttribute propertyKind = "attribute" // a successor keeps its own
	propertyGrant     propertyKind = "grant"
	propertySetting   propertyKind = "setting"
	propertyClosed    propertyKind = "closed"  // no statement: the database accepted no connections
	propertyPrivate   propertyKind = "private" // no statement: PUBLIC could not connect
)

// property is something that the shared catalogs say about a database. See properties.sql.
type property struct {
	kind                       propertyKind
	label, head, tail, present string
	setting                    sqlscript.PendingSetting
}

func (p property) statement(database string) string {
	return p.head + " " + pgx.Identifier{database}.Sanitize() + " " + p.tail
}

type properties []property

func (all properties) of(kinds ...propertyKind) properties {
	return slices.DeleteFunc(slices.Clone(all), func(p property) bool { return !slices.Contains(kinds, p.kind) })
}

func (all properties) statements(database string) (sql string) {
	for _, p := range all {
		sql += p.statement(database) + ";\n"
	}
	return sql
}

func (all properties) settings() (list []sqlscript.PendingSetting) {
	for _, p := range all.of(propertySetting) {
		list = append(list, p.setting)
	}
	return list
}

// readProperties returns those that the dropped database had before the transactions.
func (o *Outline) readProperties(ctx context.Context) (all properties, _ error) {
	err := o.Source.Clone(ctx, pageapi.Position{Branch: o.Now.Branch, LSN: o.beforeDrop()}, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		rows, err := session.Query(ctx, conn, propertiesQuery, formatOID(o.dropped.OID))
		for _, r := range rows {
			setting := sqlscript.PendingSetting{Role: r[5], Name: r[6], Value: r[7]}
			all = append(all, property{propertyKind(r[0]), r[1], r[2], r[3], r[4], setting})
		}
		return err
	})
	if err == nil && len(all) == 0 {
		err = o.RefuseDatabase("it is newer than the first selected transaction")
	}
	return all, err
}
