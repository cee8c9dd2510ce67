package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/internal/values"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/wal/pg"
)

const relHelp = `REL is the name that the relation had at the target LSN, written as in psql: shop.public.orders. The
shorter forms public.orders and orders work if they are unambiguous; --database selects the
database. REL can also be a path as printed by pg_relation_filepath() (base/5/16384, global/1262,
pg_tblspc/16500/PG_15_202209061/5/16384), or tablespace/database/relation by number (1663/5/16384).`

// relFlags are those of commands that take a REL.
type relFlags struct {
	fork, database string
}

func (r *relFlags) flags(f *pflag.FlagSet) {
	f.StringVar(&r.fork, "fork", "main", "relation `fork`: main, fsm, vm or init")
	f.StringVar(&r.database, "database", "", "`name` of the database that contains REL")
}

func (r *relFlags) parse(text string) (relation.Ref, error) {
	fork, err := pg.ParseFork(r.fork)
	if err != nil {
		return relation.Ref{}, usageError{err}
	}
	return relation.Parse(text, fork, r.database)
}

func newRel(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "rel",
		Short: "List and find relations, and show their sizes",
		Long: `List the relations that exist at any LSN or time, show their sizes, and find relations that have
been renamed or dropped.`,
		Example: `  everpage rel list --time 'yesterday 14:00'
  everpage rel find orders`,
	}
	c.AddCommand(newRelSize(g), newRelList(g), newRelFind(g))
	return c
}

func newRelSize(g *globals) *cobra.Command {
	var at targetFlags
	var rel relFlags
	c := &cobra.Command{
		Use:   "size REL",
		Short: "Print the size of a relation fork at an LSN or time",
		Long: `Print the size of a relation fork at an LSN or time, in blocks of 8 KiB.

` + relHelp,
		Example: "  everpage rel size shop.public.orders --time '2026-03-01 12:00:00+00'",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			which, err := rel.parse(args[0])
			if err != nil {
				return err
			}
			return g.withTarget(cmd.Context(), at, func(ctx context.Context, c *pageapi.Client, pos pageapi.Position) error {
				rel, pos, err := which.Find(ctx, g.targets(c, "read"), pos)
				if err != nil {
					return err
				}
				blocks, lsn, err := c.RelSize(ctx, pos, rel.RelFork)
				if err != nil {
					return rel.Wrap(err)
				}
				v := struct {
					Rel      string `json:"rel"`
					Relation string `json:"relation,omitempty"`
					LSN      pg.LSN `json:"lsn"`
					Blocks   uint32 `json:"blocks"`
					Bytes    int64  `json:"bytes"`
				}{rel.String(), rel.Name, lsn, blocks, int64(blocks) * pg.BlockSize}
				return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
					return columns(w, []string{"RELATION", "AT", "BLOCKS", "SIZE"},
						[]string{rel.Title(), v.LSN.String(), strconv.Itoa(int(v.Blocks)), values.Size(v.Bytes)})
				})
			})
		},
	}
	at.readFlags(c.Flags())
	rel.flags(c.Flags())
	return c
}

func newRelList(g *globals) *cobra.Command {
	var at targetFlags
	c := &cobra.Command{
		Use:   "list",
		Short: "List the relation forks that exist at an LSN or time",
		Long: `List every relation fork that exists at an LSN or time, in all databases, with its name, file and
size. A relation whose creating transaction had not yet committed has no name.`,
		Example: `  everpage rel list
  everpage rel list --lsn 0/16B3740 -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return g.withTarget(cmd.Context(), at, func(ctx context.Context, c *pageapi.Client, pos pageapi.Position) error {
				list := []listedRelation{}
				var err error
				pos.LSN, err = c.Relations(ctx, pos, func(r pg.RelFork, blocks pg.BlockNumber) error {
					list = append(list, listedRelation{RelFork: r, Name: r.String(), Blocks: blocks})
					return nil
				})
				if err != nil {
					return err
				}
				if err := nameAll(ctx, c, pos, list); err != nil {
					fmt.Fprintln(cmd.ErrOrStderr(), "note: could not look up relation names:", err)
				}
				return g.print(cmd.OutOrStdout(), list, func(w io.Writer) error {
					rows := [][]string{{"RELATION", "FILE", "BLOCKS", "SIZE"}}
					for _, r := range list {
						rows = append(rows, []string{cmp.Or(r.title, "-"), r.Name, strconv.Itoa(int(r.Blocks)), values.Size(int64(r.Blocks) * pg.BlockSize)})
					}
					return columns(w, rows...)
				})
			})
		},
	}
	at.readFlags(c.Flags())
	return c
}

// listedRelation is a relation fork. It has no name if a transaction made it that had not committed.
type listedRelation struct {
	pg.RelFork
	Name     string `json:"name"` // by number
	Relation string `json:"relation,omitempty"`
	Kind     string `json:"kind,omitempty"`
	Of       string `json:"of,omitempty"`
	Blocks   uint32 `json:"blocks"`
	Rows     int64  `json:"rows,omitempty"` // as the last VACUUM or ANALYZE estimated
	title    string
}

// nameAll fills in what relations were called at a position.
func nameAll(ctx context.Context, c *pageapi.Client, at pageapi.Position, list []listedRelation) error {
	names, _, err := relation.NamesAt(ctx, c, at)
	if err != nil {
		return err
	}
	files := make([]pg.RelFileLocator, len(list))
	for i, r := range list {
		files[i] = r.RelFileLocator
	}
	known, err := relation.NamesOf(ctx, names, files)
	for i := range list {
		r := &list[i]
		n := known[r.RelFileLocator]
		r.Relation, r.Kind, r.Of, r.Rows, r.title = n.String(), n.Kind, n.Of, int64(max(0, n.Rows)), n.Describe()
	}
	return err
}
