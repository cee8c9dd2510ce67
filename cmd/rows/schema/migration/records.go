package migration

import (
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
	"everpage/wal/pg"
)

// This file recognizes the tables of migration tools.

// RecordKind says how a table records the migrations that have run.
type RecordKind int

// The values of RecordKind.
const (
	NoRecords      RecordKind = iota
	RecordsHistory            // a row for each migration
	RecordsVersion            // a row with the current version
	RecordsState              // a lock or a setting, which tools replace by deleting and inserting
)

const flywayBefore5 = "schema_version checksum description execution_time installed_by installed_on installed_rank script success type version"

// recordTables has the default tables of migration tools, in lower case: a name, and all columns in alphabetical order.
// A name without columns is one that no application would use.
var recordTables = map[RecordKind][]string{
	RecordsHistory: {
		"schema_migrations", "migration apply_time version", "schemaversions applied schemaversionsid scriptname", // many tools, Yii, DbUp
		"versioninfo appliedon description version", "migrations batch class group id namespace time version", // FluentMigrator, CodeIgniter
		flywayBefore5, flywayBefore5 + " version_rank", "migrations applied_at id name",
		"migrations id name timestamp", "migrations batch id migration", "migrations id name run_on", // TypeORM, Laravel, db-migrate
		"migrations id name", "migrations executed_at hash id name", "migrations currentversion id name version",
		"django_migrations", "flyway_schema_history", "_prisma_migrations", "knex_migrations", "sequelizemeta", "databasechangelog",
		"goose_db_version", "__efmigrationshistory", "_sqlx_migrations", "__diesel_schema_migrations", "__drizzle_migrations",
		"kysely_migration", "pgmigrations", "mikro_orm_migrations", "doctrine_migration_versions", "phinxlog", "gorp_migrations",
		"seaql_migrations", "refinery_schema_history", "atlas_schema_revisions", "_yoyo_migration", "play_evolutions", "adonis_schema",
	},
	RecordsVersion: {
		"alembic_version", "schema_migrations dirty version", "schema_info version", "schema_version version", // golang-migrate, Sequel, tern
	},
	RecordsState: {
		"ar_internal_metadata", "knex_migrations_lock", "databasechangeloglock", "kysely_migration_lock",
	},
}

// RecordsIn recognizes the table of a migration tool.
func RecordsIn(t *rowchange.Table) RecordKind {
	var columns []string
	for _, c := range t.Columns {
		columns = append(columns, strings.ToLower(c.Name))
	}
	return kindOf(strings.ToLower(t.Name), columns)
}

// tablesOf returns the tables of a snapshot that hold one kind of records.
func tablesOf(s objects.Snapshot, kind RecordKind) (tables []pg.Oid) {
	columns := map[*objects.Object][]string{}
	for _, o := range s {
		if o.Kind == "column" {
			table := s[o.Whole]
			columns[table] = append(columns[table], strings.ToLower(o.Name))
		}
	}
	for table, names := range columns {
		if table.Kind == "table" && kindOf(strings.ToLower(table.Name), names) == kind {
			tables = append(tables, table.OID)
		}
	}
	slices.Sort(tables)
	return tables
}

// kindOf takes the names of a table and of its columns, in lower case.
func kindOf(name string, columns []string) RecordKind {
	slices.Sort(columns)
	for _, kind := range []RecordKind{RecordsState, RecordsVersion, RecordsHistory} { // the last two have schema_migrations
		if known := recordTables[kind]; slices.Contains(known, name) || slices.Contains(known, name+" "+strings.Join(columns, " ")) {
			return kind
		}
	}
	return NoRecords
}

// IsTable reports whether a migration tool uses an unqualified name.
func IsTable(name string) bool {
	return slices.ContainsFunc(slices.Concat(recordTables[RecordsHistory], recordTables[RecordsVersion], recordTables[RecordsState]), func(known string) bool {
		return strings.EqualFold(strings.Fields(known)[0], name)
	})
}
