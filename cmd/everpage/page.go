package main

import (
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/target"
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
				rel, pos, err := findForPage(ctx, g.targets(c, "read"), which, at.Spec, pos)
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

// findForPage finds a relation as of a position. The first versions of a page are often written by the transaction that
// creates the relation, before the name is visible to others. At such an LSN the name is the one that the file has now.
func findForPage(
	ctx context.Context, targets *target.Resolver, which relation.Ref, spec target.Spec, at pageapi.Position,
) (relation.Fork, pageapi.Position, error) {
	rel, resolved, findErr := which.Find(ctx, targets, at)
	if pageapi.CodeOf(findErr) != pageapi.NotFound || spec.LSN == "" || spec.Before {
		return rel, resolved, findErr
	}
	latest := at
	latest.LSN = 0
	rel, _, err := which.Find(ctx, targets, latest)
	if err != nil || !isBeingCreated(ctx, targets.Client, at, rel.RelFork) {
		return relation.Fork{}, at, findErr
	}
	return rel, at, nil
}

// isBeingCreated reports whether a file is known to exist at a position without belonging to a visible relation.
func isBeingCreated(ctx context.Context, c *pageapi.Client, at pageapi.Position, file pg.RelFork) bool {
	if _, _, err := c.RelSize(ctx, at, file); err != nil {
		return false
	}
	names, _, err := relation.NamesAt(ctx, c, at)
	if err != nil {
		return false
	}
	_, named, err := names.Of(ctx, file.RelFileLocator)
	return err == nil && !named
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
