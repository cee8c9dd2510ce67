package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/rescue"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// rescued is what rescue prints.
type rescued struct {
	*rescue.Result
	LSN pg.LSN `json:"lsn"`
}

// rescueFlags are the flags of rescue.
type rescueFlags struct {
	rescue.Request
	at                   targetFlags
	on                   cloneFlags
	database, file, into string
	inserts              bool
}

func newRescue(g *globals) *cobra.Command {
	var r rescueFlags
	c := &cobra.Command{
		Use:   "rescue --table [[DATABASE.]SCHEMA.]TABLE [--lsn L | --time T | --xid X | --name N]",
		Short: "Recover one table into a database or an SQL script",
		Long: `Copy one table, as of a recovery target, into a database or into a script for psql. Either way the
copy is loaded in a single transaction. It contains exactly the rows of the table and its
partitions, and the large objects that they refer to; otherwise the command fails. As in pg_dump,
tables that inherit from it are separate tables.

The new table is named TABLE_rescued. The command lists the types that it requires, the parts of the
definition that are not copied (keys, indexes, triggers, defaults, sequences, policies), and the
views and foreign keys that referred to the original.

--append adds the rows to an existing table; use --as TABLE for the original one. Rows that the
table still has are skipped. Its triggers and rules do not fire, but its constraints are checked. If
a different row has the key of a rescued row, nothing is written unless you specify
--skip-conflicts. A non-empty table without a unique key requires --allow-duplicates, and then
receives all rescued rows, including those that it still has.`,
		Example: `  # Create orders_rescued next to the current table
  everpage rescue --table orders --time '10 minutes ago' --into 'host=db.example dbname=shop'

  # Put back the rows that transaction 4711 deleted
  everpage rescue --table orders --xid 4711 --before --into 'host=db.example dbname=shop' \
    --as orders --append

  # Write a script
  everpage rescue --table shop.sales.orders --xid 4711 --before --file orders.sql
  everpage rescue --database shop --table orders --time 'yesterday 14:00' --inserts --file -`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := r.check(); err != nil {
				return usageError{err}
			}
			return r.run(cmd.Context(), g, cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	f := c.Flags()
	r.at.allFlags(f)
	f.StringVar(&r.Table, "table", "", "`name` of the table, such as shop.public.orders; database and schema are optional if it is unambiguous")
	f.StringVar(&r.database, "database", "", "`name` of the table's database, if several databases have such a table")
	f.StringVar(&r.file, "file", "", "write a script for psql to this `file` (-: standard output)")
	f.BoolVar(&r.inserts, "inserts", false, "with --file: write an INSERT for each row instead of COPY")
	f.StringVar(&r.into, "into", "", "`conninfo` of the destination database")
	f.StringVar(&r.As, "as", "", "`name` of the destination table, in the schema of the original (default: TABLE_rescued)")
	f.BoolVar(&r.Append, "append", false, "with --into: add the missing rows to an existing table")
	f.BoolVar(&r.AllowDuplicates, "allow-duplicates", false, "with --append: add the rows even if no unique key prevents duplicates")
	f.BoolVar(&r.SkipConflicts, "skip-conflicts", false, "keep the current version of rows and large objects that have changed since, instead of failing")
	r.on.flags(f)
	return c
}

func (r *rescueFlags) check() error {
	switch {
	case r.Table == "":
		return errors.New("--table is required")
	case (r.file == "") == (r.into == ""):
		return errors.New("specify exactly one destination: a script with --file, or a database with --into")
	case r.Append && r.into == "":
		return errors.New("--append requires --into")
	case r.inserts && r.file == "":
		return errors.New("--inserts requires --file")
	case r.AllowDuplicates && !r.Append:
		return errors.New("--allow-duplicates requires --append")
	}
	return nil
}

func (r *rescueFlags) run(ctx context.Context, g *globals, stdout, stderr io.Writer) error {
	client, err := g.client()
	if err != nil {
		return err
	}
	defer client.Close()
	pool, err := r.on.pool(g, client)
	if err != nil {
		return err
	}
	pos, err := r.at.settled(ctx, g, client)
	if err != nil {
		return err
	}
	if r.database, r.Table, err = tableAt(ctx, g, client, pos, r.database, r.Table); err != nil {
		return err
	}
	return pool.Once(ctx, pos, func(config *pgconn.Config) (err error) {
		if r.database == "" {
			if r.database, err = rescue.FindDatabase(ctx, config, r.Table); err != nil {
				return err
			}
		}
		from, err := rescue.Connect(ctx, config, r.database)
		if err != nil {
			return err
		}
		defer from.Close(ctx)
		v, report := rescued{LSN: pos.LSN}, stdout
		script := func(w io.Writer) (err error) {
			v.Result, err = rescue.Script(ctx, from, w, r.Request, r.inserts)
			return err
		}
		switch {
		case r.into != "":
			v.Result, err = r.copyInto(ctx, from, stderr)
		case r.file == "-":
			report, err = stderr, script(stdout)
		default:
			err = writeNewFile(r.file, script)
		}
		if err != nil {
			return err
		}
		return g.print(report, v, func(w io.Writer) error { return printRescued(w, v, r.Append) })
	})
}

func (r *rescueFlags) copyInto(ctx context.Context, from *pgconn.PgConn, stderr io.Writer) (*rescue.Result, error) {
	config, err := pgconn.ParseConfig(r.into)
	if err != nil {
		// The parser's message quotes the string, and does not always hide the password in it.
		return nil, usageError{errors.New("--into is not a valid connection string, or names a service or certificate file that cannot be read")}
	}
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			fmt.Fprintln(stderr, "warning:", strings.ToValidUTF8(n.Message, "\uFFFD"))
		}
	}
	to, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	defer to.Close(ctx)
	return rescue.Into(ctx, from, to, r.Request)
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
	f, err := os.CreateTemp(filepath.Dir(name), ".everpage-partial-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	if err := write(f); err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), absent()); err != nil {
		return err
	}
	return os.Rename(f.Name(), name)
}

func printRescued(w io.Writer, v rescued, appended bool) error {
	fmt.Fprintf(w, "rescued %d rows of %s as of %s into %s\n", v.Rows, v.Table, v.LSN, v.As)
	if v.Present > 0 {
		fmt.Fprintf(w, "%d more rows were already present\n", v.Present)
	}
	if v.Skipped > 0 {
		fmt.Fprintf(w, "%d rows were skipped: their keys now belong to different rows\n", v.Skipped)
	}
	if v.LargeObjects > 0 {
		fmt.Fprintf(w, "the rows refer to %d large objects, which are created if the destination lacks them\n", v.LargeObjects)
	}
	list := func(prefix string, lines []string) {
		for _, line := range lines {
			fmt.Fprintln(w, prefix, line)
		}
	}
	list("note:", v.Notes)
	if !appended { // an existing table has a definition of its own
		list("the copy requires", v.Needs)
		list("the copy lacks", v.Lacks)
		list("the original was used by", v.UsedBy)
	}
	return nil
}

// settled is position for commands that need the number of the branch and the LSN.
func (t *targetFlags) settled(ctx context.Context, g *globals, c *pageapi.Client) (pageapi.Position, error) {
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	pos, err := t.position(ctx, g, c)
	if err != nil {
		return pos, err
	}
	_, pos, err = c.Catalogs(ctx, pos)
	return pos, err
}

// tableAt splits a table's name into its database and the name that it has there. Without a database in the name or
// beside it, the one is meant that has such a table. The database stays empty for a name that is not ASCII: its bytes
// depend on each database's encoding, so only a server can look for it.
func tableAt(ctx context.Context, g *globals, c *pageapi.Client, at pageapi.Position, database, table string) (db, name string, err error) {
	which, err := (&relFlags{fork: "main", database: database}).parse(table)
	if err != nil {
		return "", "", err
	}
	if which.name.Relation == "" {
		return "", "", usageError{fmt.Errorf("--table %s is a file path; specify a table name, as in psql", table)}
	}
	if which.name.Database == "" && !strings.ContainsFunc(table, func(c rune) bool { return c >= utf8.RuneSelf }) {
		ctx, cancel := context.WithTimeout(ctx, g.timeout)
		defer cancel()
		found, _, err := which.lookup(ctx, c, at)
		if err != nil {
			return "", "", err
		}
		which.name.Database = cmp.Or(found.Database, "postgres") // all databases share some catalogs
	}
	return which.name.Database, datadir.RelName{Schema: which.name.Schema, Relation: which.name.Relation}.String(), nil
}
