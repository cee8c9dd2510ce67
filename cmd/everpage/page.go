package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/values"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func newPage(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "page",
		Short: "Print a page at any LSN, or list its versions",
		Long:  `Print one page of a relation as of any LSN or time, or list the stored versions of a page.`,
		Example: `  everpage page get shop.public.orders 0 --time 'yesterday 14:00'
  everpage page history shop.public.orders 0`,
	}
	c.AddCommand(newPageGet(g), newPageHistory(g))
	return c
}

// blockArg is BLOCK.
func blockArg(text string) (pg.BlockNumber, error) {
	block, err := strconv.ParseUint(text, 10, 32)
	if err != nil || pg.BlockNumber(block) == pg.InvalidBlock {
		return 0, usageError{fmt.Errorf("invalid block number %q: must be between 0 and 4294967294", text)}
	}
	return pg.BlockNumber(block), nil
}

func newPageGet(g *globals) *cobra.Command {
	var at targetFlags
	var rel relFlags
	var format string
	var showRoute bool
	c := &cobra.Command{
		Use:   "get REL BLOCK",
		Short: "Print a page as of an LSN or time",
		Long: `Print one page as of a target. --format raw writes exactly 8192 bytes.

In the text format, STATE shows what the transaction in XMAX did to a row: it locked, updated or
deleted the row, or changed it and rolled back.

` + relHelp,
		Example: `  everpage page get shop.public.orders 0 --time 'yesterday 14:00'
  everpage page get orders 0 --xid 4711 --before --route
  everpage page get base/5/16384 7 --lsn 0/16B3740 --format raw > page`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			which, err := rel.parse(args[0])
			if err != nil {
				return err
			}
			block, err := blockArg(args[1])
			if err != nil {
				return err
			}
			show, ok := pageFormats[format]
			if !ok {
				return usageError{fmt.Errorf("invalid --format %q: use text, hex or raw", format)}
			}
			return g.withTarget(cmd.Context(), at, func(ctx context.Context, c *pageapi.Client, pos pageapi.Position) error {
				rel, pos, err := which.Find(ctx, g.targets(c, "read"), pos)
				if err != nil {
					return err
				}
				var page [pg.BlockSize]byte
				key := pg.PageKey{RelFork: rel.RelFork, Block: block}
				lsn, address, err := c.TracePage(ctx, pos, key, &page)
				if err != nil {
					return rel.Wrap(err)
				}
				var route *pageRoute
				if showRoute {
					route, err = routeOf(ctx, c, key, address)
					if err != nil {
						return err
					}
				}
				shown := shownPage{rel, block, lsn, page[:], abortedAt(ctx, c, pageapi.Position{Branch: pos.Branch, LSN: lsn})}
				if g.output == "json" && format != "raw" {
					view := pageJSON(shown)
					view.Route = route
					return g.print(cmd.OutOrStdout(), view, nil)
				}
				if showRoute {
					fmt.Fprintln(cmd.ErrOrStderr(), route)
				}
				return show(cmd.OutOrStdout(), shown)
			})
		},
	}
	at.readFlags(c.Flags())
	rel.flags(c.Flags())
	c.Flags().StringVar(&format, "format", "text", "`format` of the page: text, hex or raw")
	c.Flags().BoolVar(&showRoute, "route", false, "also show which nodes store the page, and which of them answered")
	commandLineOnly(c.Flags(), "route")
	return c
}

// shownPage is a page and what it is.
type shownPage struct {
	rel     relation.Fork
	block   pg.BlockNumber
	at      pg.LSN
	page    pg.Page
	aborted func(pg.TransactionID) bool
}

func (s *shownPage) key() pg.PageKey { return pg.PageKey{RelFork: s.rel.RelFork, Block: s.block} }

var pageFormats = map[string]func(io.Writer, shownPage) error{
	"raw": func(w io.Writer, s shownPage) error {
		_, err := w.Write(s.page)
		return err
	},
	"hex": func(w io.Writer, s shownPage) error {
		_, err := io.WriteString(w, hex.Dump(s.page))
		return err
	},
	"text": pageText,
}

// pageVersion is a version with the time at which its transaction committed, if that is known.
type pageVersion struct {
	pageapi.Version
	Time string `json:"time,omitempty"`
}

// xidCycle is less WAL than it takes for a transaction ID to be used again: 2^32 records of at least 24 bytes.
const xidCycle = 24 << 32

// addCommitTimes looks at the end of the lineage, since a transaction may commit after the LSN that was asked about.
func addCommitTimes(ctx context.Context, c *pageapi.Client, branch uint32, versions []pageVersion) error {
	var xids []pg.TransactionID
	for _, v := range versions {
		if v.XID != 0 {
			xids = append(xids, v.XID)
		}
	}
	commits, err := c.CommitsOf(ctx, pageapi.Position{Branch: branch}, xids)
	if err != nil {
		return fmt.Errorf("could not look up the commit times: %w", err)
	}
	for i, v := range versions {
		if commit, ok := commits[v.XID]; ok && commit.End >= v.LSN && commit.End-v.LSN < xidCycle {
			versions[i].Time = values.Time(commit.Time)
		}
	}
	return nil
}

func newPageHistory(g *globals) *cobra.Command {
	var at targetFlags
	var rel relFlags
	var limit int
	c := &cobra.Command{
		Use:   "history REL BLOCK",
		Short: "List the versions of one page, newest first",
		Long: `List the stored versions of one page, newest first, each with its LSN, how it is stored, and the WAL
record that produced it.

XID is the transaction that wrote the record, and COMMITTED the time of its commit. An image does
not record its transaction. There is no time for a subtransaction, or for a transaction that has
not committed.

` + relHelp,
		Example: "  everpage page history shop.public.orders 0 --limit 20",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			which, err := rel.parse(args[0])
			if err != nil {
				return err
			}
			block, err := blockArg(args[1])
			if err != nil {
				return err
			}
			return g.withTarget(cmd.Context(), at, func(ctx context.Context, c *pageapi.Client, pos pageapi.Position) error {
				rel, pos, err := which.Find(ctx, g.targets(c, "read"), pos)
				if err != nil {
					return err
				}
				var versions []pageVersion
				lsn, err := c.History(ctx, pos, pg.PageKey{RelFork: rel.RelFork, Block: block}, limit, func(v pageapi.Version) error {
					versions = append(versions, pageVersion{Version: v})
					return nil
				})
				if err != nil {
					return rel.Wrap(err)
				}
				if len(versions) == 0 {
					return pageapi.Errorf(pageapi.NotFound, "%s block %d has no version at or before %s", rel.Title(), block, lsn)
				}
				if err := addCommitTimes(ctx, c, pos.Branch, versions); err != nil {
					return err
				}
				return g.print(cmd.OutOrStdout(), versions, func(w io.Writer) error {
					fmt.Fprintf(w, "%s block %d\n", rel.Title(), block)
					rows := [][]string{{"LSN", "STORED AS", "BYTES", "RECORD", "XID", "COMMITTED"}}
					for _, v := range versions {
						xid := "-"
						if v.XID != 0 {
							xid = fmt.Sprint(v.XID)
						}
						rows = append(rows, []string{v.LSN.String(), v.Kind, strconv.Itoa(v.Bytes), v.Record, xid, cmp.Or(v.Time, "-")})
					}
					return columns(w, rows...)
				})
			})
		},
	}
	at.readFlags(c.Flags())
	rel.flags(c.Flags())
	c.Flags().IntVar(&limit, "limit", 0, "maximum `number` of versions to list (0: all)")
	return c
}
