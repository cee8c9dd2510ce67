package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/everpage/internal/login"
	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/rescue"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// rescued is what rescue prints.
type rescued struct {
	*rescue.Result
	LSN pg.LSN `json:"lsn"`
}

// escapedError makes a message that has users' names or values safe for a terminal. It keeps the line breaks.
type escapedError struct{ err error }

func (e escapedError) Unwrap() error { return e.err }

func (e escapedError) Error() string {
	lines := strings.Split(e.err.Error(), "\n")
	for i, line := range lines {
		lines[i] = rowout.Escape(line)
	}
	return strings.Join(lines, "\n")
}

// rescueFlags are the flags of rescue.
type rescueFlags struct {
	tables, as, schemas, columns []string
	each                         rescue.Request // what applies to every table
	definition, emptyUnlogged    bool
	allowPartial                 bool
	at                           targetFlags
	on                           cloneFlags
	database, file, into         string
	inserts                      bool
	settingsOf                   string

	acceptsCasts castsFlag
}

const settingsOfUsage = "compute generated columns, indexes and materialized views under the time zone, formats and search path of this `role`"

func newRescue(g *globals) *cobra.Command {
	var r rescueFlags
	c := &cobra.Command{
		Use:   "rescue [--table] [[DATABASE.]SCHEMA.]TABLE [--lsn L | --time T | --xid X | --name N]",
		Short: "Recover tables, schemas or columns into a database or an SQL script",
		Long: `Copy one table, as of a recovery target, into a database or into a script for psql. Either way the
copy is loaded in a single transaction. It contains exactly the rows of the table and its
partitions, and the large objects that they refer to; otherwise the command fails. As in pg_dump,
tables that inherit from it are separate tables.

The new table is named TABLE_rescued. The command lists the types that it requires, the parts of the
definition that are not copied (keys, indexes, triggers, defaults, sequences, policies), and the
views and foreign keys that referred to the original.

--append adds the rows to an existing table; use --as TABLE for the original one. Rows that the
table still has are skipped. Its triggers and rules do not fire, but its constraints are checked. If
a different row has the key of a rescued row, or a rescued row lives on under another key or has
missed a migration that converted the others, nothing is written unless you specify
--skip-conflicts. A non-empty table without a unique key requires --allow-duplicates, and then
receives all rescued rows, including those that it still has.

--table can be repeated. The tables must be in one database; they are read as of the same moment and
loaded in one transaction. --as is then given once for each, in the same order.

--definition brings a dropped table back whole, under its own name: with its keys, indexes,
defaults, sequences, owner, grants, policies, triggers, comments, partitions and inheritance
children, and with the views and foreign keys that were dropped with it. If one of them cannot be
restored, nothing is written unless you specify --allow-partial. Triggers do not fire for the
rescued rows. --schema does the same for a schema. Both need pg_dump of the primary's major version.

--column adds a dropped column to the current table, and fills it by the table's former primary key.
Rows that have no counterpart are reported.`,
		Example: `  # Create orders_rescued next to the current table
  everpage rescue orders --time '10 minutes ago' --into 'host=db.example dbname=shop'

  # Put back the rows that transaction 4711 deleted
  everpage rescue --table orders --xid 4711 --before --into 'host=db.example dbname=shop' \
    --as orders --append

  # Bring back a dropped table, a dropped schema, or a dropped column
  everpage rescue --table orders --definition --xid 4711 --before --into 'host=db.example dbname=shop'
  everpage rescue --schema shop.sales --xid 4711 --before --into 'host=db.example dbname=shop'
  everpage rescue --table orders --column note --xid 4711 --before --into 'host=db.example dbname=shop'

  # Write a script
  everpage rescue --table shop.sales.orders --xid 4711 --before --file orders.sql
  everpage rescue --database shop --table orders --time 'yesterday 14:00' --inserts --file -`,
		Args: argumentsFor("table"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := r.check(); err != nil {
				return usageError{err}
			}
			if err := r.run(cmd, g, cmd.OutOrStdout(), cmd.ErrOrStderr()); err != nil {
				return escapedError{err}
			}
			return nil
		},
	}
	f := c.Flags()
	r.at.allFlags(f)
	f.StringArrayVar(&r.tables, "table", nil, "`name` of the table, such as shop.public.orders; database and schema are optional if it is unambiguous (can be repeated)")
	f.BoolVar(&r.definition, "definition", false, "bring the table back under its own name, with its definition and the objects that were dropped with it")
	f.StringArrayVar(&r.schemas, "schema", nil, "`name` of a schema to bring back whole, such as shop.sales; implies --definition (can be repeated)")
	f.BoolVar(&r.emptyUnlogged, "empty-unlogged", false, "with --definition: create unlogged tables without their rows, instead of failing")
	f.BoolVar(&r.allowPartial, "allow-partial", false, "with --definition: leave out and list the views, foreign keys and other objects that cannot be restored, instead of failing")
	f.StringArrayVar(&r.columns, "column", nil, "`name` of a dropped column to add to the current table (can be repeated)")
	f.StringVar(&r.database, "database", "", "`name` of the table's database, if several databases have such a table")
	f.StringVar(&r.file, "file", "", "write a script for psql to this `file` (-: standard output)")
	f.BoolVar(&r.inserts, "inserts", false, "with --file: write an INSERT for each row instead of COPY")
	f.StringVar(&r.into, "into", "", "`conninfo` of the destination database")
	f.StringArrayVar(&r.as, "as", nil, "`name` of the destination table, in the schema of the original; once for each --table (default: TABLE_rescued)")
	f.BoolVar(&r.each.Append, "append", false, "with --into: add the missing rows to an existing table")
	f.BoolVar(&r.each.AllowDuplicates, "allow-duplicates", false, "with --append: add the rows even if no unique key prevents duplicates")
	f.BoolVar(&r.each.SkipConflicts, "skip-conflicts", false, "keep the current version of rows and large objects that have changed since, and add violated foreign keys as NOT VALID, instead of failing")
	f.BoolVar(&r.each.TrustKeys, "trust-keys", false, "with --append, --column or --definition: where the history cannot tell, assume that no key was changed or reused")
	r.acceptsCasts.define(f)
	f.StringVar(&r.settingsOf, "settings-of", "", settingsOfUsage)
	r.on.flags(f)
	return c
}

func (r *rescueFlags) check() error {
	for name, list := range map[string][]string{"table": r.tables, "schema": r.schemas, "column": r.columns} {
		if slices.ContainsFunc(list, func(v string) bool { return strings.TrimSpace(v) == "" }) {
			return fmt.Errorf("--%s: the value is empty (is a variable not set?); specify a value, or omit the setting", name)
		}
	}
	r.tables, r.definition = slices.Compact(r.tables), r.definition || len(r.schemas) > 0
	if len(r.tables) == 1 {
		r.as = slices.DeleteFunc(slices.Compact(r.as), func(name string) bool { return name == "" })
	}
	switch {
	case len(r.tables)+len(r.schemas) == 0:
		return errors.New("a table or --table is required, or --schema for a whole schema")
	case len(r.as) > 0 && r.definition:
		return errors.New("--as cannot be used with --definition or --schema, which bring objects back under their own names")
	case len(r.as) > 0 && len(r.as) != len(r.tables):
		return errors.New("--as must be given once for each --table, in the same order")
	case r.each.Append && (r.definition || len(r.columns) > 0):
		return errors.New("--append cannot be used with --definition, --schema or --column")
	case len(r.columns) > 0 && r.definition:
		return errors.New("--column cannot be used with --definition or --schema")
	case len(r.columns) > 0 && len(r.tables) > 1:
		return errors.New("--column requires exactly one --table")
	case r.emptyUnlogged && !r.definition:
		return errors.New("--empty-unlogged requires --definition or --schema")
	case r.allowPartial && !r.definition:
		return errors.New("--allow-partial requires --definition or --schema")
	case (r.file == "") == (r.into == ""):
		return errors.New("specify exactly one destination: a script with --file, or a database with --into")
	case r.each.Append && r.into == "":
		return errors.New("--append requires --into")
	case r.inserts && r.file == "":
		return errors.New("--inserts requires --file")
	case r.each.TrustKeys && !r.each.Append && !r.definition && len(r.columns) == 0:
		return errors.New("--trust-keys requires --append, --column or --definition")
	case r.each.AllowDuplicates && !r.each.Append:
		return errors.New("--allow-duplicates requires --append")
	}
	return nil
}

func (r *rescueFlags) run(cmd *cobra.Command, g *globals, stdout, stderr io.Writer) error {
	ctx := cmd.Context()
	client, pool, err := r.on.connect(g)
	if err != nil {
		return err
	}
	defer client.Close()
	pos, err := g.targets(client, "rescue").Readable(ctx, r.at.Spec)
	if err != nil {
		return err
	}
	batch, err := r.batch(ctx, g, client, pos)
	if err != nil {
		return err
	}
	err = pool.Once(ctx, pos, func(config *pgconn.Config) (err error) {
		switch {
		case r.database != "":
		case len(batch.Tables) > 0:
			r.database, err = rescue.FindDatabase(ctx, config, batch.Tables[0].Table)
		default:
			r.database, err = rescue.FindDatabaseOfSchema(ctx, config, batch.Schemas[0])
		}
		if err != nil {
			return err
		}
		from, err := rescue.Connect(ctx, config, r.database)
		if err != nil {
			return err
		}
		defer from.Close(ctx)
		if r.definition {
			if batch.Definitions, err = r.dumper(ctx, config, from); err != nil {
				return err
			}
		}
		if r.definition || r.each.Append || len(r.columns) > 0 {
			if err := batch.UseHistory(ctx, &rowchange.Source{Pages: client, Clone: pool.Once}, pos, from); err != nil {
				return err
			}
		}
		v, report := rescued{LSN: pos.LSN}, stdout
		script := func(w io.Writer) (err error) {
			v.Result, err = batch.Script(ctx, from, w, r.inserts)
			return err
		}
		switch {
		case r.into != "":
			v.Result, err = r.copyInto(ctx, batch, from, stderr)
		case r.file == "-":
			report, err = stderr, script(stdout)
		default:
			err = writeNewFile(r.file, script)
		}
		if e, ok := errors.AsType[*rescue.ExternalRowsError](err); ok {
			return fmt.Errorf("%w: %s", e, hint.ExternalRows(e.Extension, r.database, e.Table, pos.Branch, pos.LSN))
		} else if err != nil {
			return err
		}
		return g.print(report, v, func(w io.Writer) error { return r.print(w, v) })
	})
	return g.locateDamage(cmd, pool, pos, err)
}

// batch takes the database out of the names, and sets r.database if one of them tells it.
func (r *rescueFlags) batch(ctx context.Context, g *globals, c *pageapi.Client, at pageapi.Position) (_ *rescue.Batch, err error) {
	b := &rescue.Batch{Columns: r.columns, EmptyUnlogged: r.emptyUnlogged, AllowPartial: r.allowPartial, SkipConflicts: r.each.SkipConflicts}
	r.each.RefuseCasts = !bool(r.acceptsCasts)
	b.TrustKeys = r.each.TrustKeys
	b.SettingsOf = r.settingsOf
	given := r.database
	in := func(database, name string) error {
		if r.database = cmp.Or(r.database, database); database != "" && database != r.database {
			return usageError{fmt.Errorf("%s is in database %s, not in %s: one rescue reads one database", name, database, r.database)}
		}
		return nil
	}
	for _, schema := range r.schemas {
		name, err := pgcatalog.ParseRelName(schema) // DATABASE.SCHEMA has the form of SCHEMA.TABLE
		if err != nil || name.Database != "" {
			return nil, usageError{fmt.Errorf("--schema %s is not of the form [DATABASE.]SCHEMA, with names as in psql", schema)}
		}
		if err := in(name.Schema, schema); err != nil {
			return nil, err
		}
		local := pgcatalog.RelName{Relation: name.Relation}.String()
		if written := schema[strings.LastIndex(schema, ".")+1:]; strings.EqualFold(written, local) {
			local = written // it means the same, and a message can then advise on its capitals
		}
		b.Schemas = append(b.Schemas, local)
	}
	var tables []pgcatalog.RelName
	for _, text := range r.tables {
		written, err := relation.ParseName(text, given)
		if err != nil {
			return nil, err
		}
		table, err := written.Resolve(ctx, g.targets(c, "rescue"), at)
		if err != nil {
			return nil, err
		}
		if err := in(table.Database, text); err != nil {
			return nil, err
		}
		tables = append(tables, table)
	}
	for i, table := range tables {
		request := r.each
		if r.database, request.Table, err = tableAt(ctx, g, c, at, r.database, table); err != nil {
			return nil, err
		}
		if len(r.as) > 0 {
			request.As = r.as[i]
		}
		b.Tables = append(b.Tables, request)
	}
	return b, nil
}

// dumper finds the pg_dump that belongs to the clone's server.
func (r *rescueFlags) dumper(ctx context.Context, config *pgconn.Config, from *pgconn.PgConn) (*pgdump.Dumper, error) {
	var major pg.Major
	if _, err := fmt.Sscanf(from.ParameterStatus("server_version"), "%d", &major); err != nil {
		return nil, fmt.Errorf("could not parse the clone's version: %w", err)
	}
	bin, err := clone.FindServer(ctx, major, r.on.like.Bin)
	if err != nil {
		return nil, err
	}
	return pgdump.NewDumper(ctx, bin, int(major), config, r.database)
}

func (r *rescueFlags) copyInto(ctx context.Context, batch *rescue.Batch, from *pgconn.PgConn, stderr io.Writer) (*rescue.Result, error) {
	to, err := connectInto(ctx, r.into, stderr)
	if err != nil {
		return nil, err
	}
	defer to.Close(ctx)
	return batch.Into(ctx, from, to)
}

// connectInto connects to the database that --into names. The server's warnings go to stderr.
func connectInto(ctx context.Context, conninfo string, stderr io.Writer) (*pgconn.PgConn, error) {
	config, err := parseInto(conninfo, stderr)
	if err != nil {
		return nil, err
	}
	return connectPrimary(ctx, config, stderr)
}

func parseInto(conninfo string, stderr io.Writer) (*pgconn.Config, error) {
	config, err := stream.ClientConfig(conninfo)
	if err != nil {
		return nil, usageError{fmt.Errorf("--into: %w", err)}
	}
	delete(config.RuntimeParams, "timezone") // PGTZ is the zone of the command line, and would hide that of the server
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			fmt.Fprintln(stderr, "warning:", rowout.Escape(n.Message))
		}
	}
	return config, nil
}

func connectPrimary(ctx context.Context, config *pgconn.Config, stderr io.Writer) (*pgconn.PgConn, error) {
	conn, err := login.Connect(ctx, config, os.Stdin, stderr)
	if err == nil && conn.ParameterStatus("in_hot_standby") == "on" {
		conn.Close(ctx)
		return nil, errors.New("--into names a standby, which is read-only; specify its primary")
	}
	return conn, err
}

// writeNewFile creates a file that only its owner can read. It gets its name only when it is complete and durable.
func writeNewFile(name string, write func(io.Writer) error) error {
	absent := func() error {
		if _, err := os.Lstat(name); err == nil {
			return fmt.Errorf("could not create %q: %w; remove it, or specify another --file", name, fs.ErrExist)
		}
		return nil
	}
	if err := absent(); err != nil {
		return err
	}
	return disk.Write(name, 0o600, func(w io.Writer) error {
		if err := write(w); err != nil {
			return err
		}
		return absent()
	})
}

func (r *rescueFlags) print(w io.Writer, v rescued) error {
	for _, t := range append(slices.Clone(v.Tables), *v.Result) {
		if t.Skipped > 0 && len(t.Tables) == 0 {
			fmt.Fprintf(w, "partial rescue: %d rows were skipped in %s, because they conflict with current rows\n", t.Skipped, rowout.Escape(t.As))
		}
	}
	switch {
	case r.definition:
		if len(v.Lacks) > 0 {
			fmt.Fprintf(w, "partial rescue: %s left out\n", count(len(v.Lacks), "object"))
		}
		printPrefixed(w, "not restored:", v.Lacks)
		for _, t := range v.Tables {
			fmt.Fprintf(w, "rescued %d rows of %s as of %s\n", t.Rows, rowout.Escape(t.Table), v.LSN)
		}
		printPrefixed(w, "created", v.Created)
		printPrefixed(w, "left alone, because the destination has it:", v.Existing)
		printPrefixed(w, "note:", v.Notes)
		if r.file != "" {
			fmt.Fprintln(w, "the script lists the objects that it creates when it runs")
		}
	case len(v.Columns) > 0:
		fmt.Fprintf(w, "rescued %s for %d rows of %s as of %s\n", rowout.Escape(strings.Join(v.Columns, ", ")), v.Rows, rowout.Escape(v.As), v.LSN)
		printUnmatched(w, v.AddedSince, "rows added since, which got no value")
		printUnmatched(w, v.DeletedSince, "rows deleted since")
		printPrefixed(w, "note:", v.Notes)
		printPrefixed(w, "the copy requires", v.Needs)
		printPrefixed(w, "not restored:", v.Lacks)
		if r.file != "" {
			fmt.Fprintln(w, "the script lists the rows that have no counterpart when it runs")
		}
	case len(v.Tables) > 0:
		for _, t := range v.Tables {
			printRescued(w, rescued{&t, v.LSN}, r.each.Append)
		}
	default:
		printRescued(w, v, r.each.Append)
	}
	return nil
}

func printUnmatched(w io.Writer, u *rescue.Unmatched, what string) {
	if u == nil || u.Rows == 0 {
		return
	}
	keys := strings.Join(u.Keys, ", ")
	if u.Rows > int64(len(u.Keys)) {
		keys += ", ..."
	}
	fmt.Fprintf(w, "%s (%d): %s\n", what, u.Rows, rowout.Escape(keys))
}

func printPrefixed(w io.Writer, prefix string, lines []string) {
	for _, line := range lines {
		fmt.Fprintln(w, prefix, rowout.Escape(line))
	}
}

func printRescued(w io.Writer, v rescued, appended bool) {
	fmt.Fprintf(w, "rescued %d rows of %s as of %s into %s\n", v.Rows, rowout.Escape(v.Table), v.LSN, rowout.Escape(v.As))
	if v.Present > 0 {
		fmt.Fprintf(w, "%d more rows were already present\n", v.Present)
	}
	if v.LargeObjects > 0 {
		fmt.Fprintf(w, "the rows refer to %d large objects, which are created if the destination lacks them\n", v.LargeObjects)
	}
	printPrefixed(w, "WARNING:", v.Warnings)
	printPrefixed(w, "note:", v.Notes)
	if !appended { // an existing table has a definition of its own
		printPrefixed(w, "the copy requires", v.Needs)
		printPrefixed(w, "the copy lacks", v.Lacks)
		printPrefixed(w, "the original was used by", v.UsedBy)
	}
}

// tableAt splits a table's name into its database and the name that it has there. Without a database in the name or
// beside it, the one is meant that has such a table. The database stays empty for a name that is not ASCII: its bytes
// depend on each database's encoding, so only a server can look for it.
func tableAt(ctx context.Context, g *globals, c *pageapi.Client, at pageapi.Position, database string, which pgcatalog.RelName) (db, name string, err error) {
	which.Database = cmp.Or(which.Database, database)
	if which.Database == "" && !strings.ContainsFunc(which.String(), func(c rune) bool { return c >= utf8.RuneSelf }) {
		ctx, cancel := context.WithTimeout(ctx, g.timeout)
		defer cancel()
		found, _, err := relation.Lookup(ctx, c, at, which)
		if err != nil {
			return "", "", err
		}
		which.Database = cmp.Or(found.Database, "postgres") // all databases share some catalogs
	}
	return which.Database, pgcatalog.RelName{Schema: which.Schema, Relation: which.Relation}.String(), nil
}
