package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/values"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// pageVersion is a version as it is listed. The page can be read at its LSN.
type pageVersion struct {
	pageapi.Version
	Time    string `json:"time,omitempty"`    // at which its transaction committed, if that is known
	Earlier bool   `json:"earlier,omitempty"` // it was written before its LSN

	written pg.LSN
}

// readableVersions lists up to limit versions of a page, or all for 0, and returns the LSN of the position.
//
// A page may exist without a version of its own: it is unchanged since its branch was forked or its database was
// copied, or it is still empty. One entry at the position then stands for it.
func readableVersions(ctx context.Context, c *pageapi.Client, at pageapi.Position, key pg.PageKey, limit int) ([]pageVersion, pg.LSN, error) {
	var versions []pageVersion
	lsn, err := c.History(ctx, at, key, limit, func(v pageapi.Version) error {
		if v.Unreadable {
			return nil
		}
		listed := pageVersion{Version: v, Earlier: v.ReadableLSN != 0, written: v.LSN}
		listed.LSN = cmp.Or(v.ReadableLSN, v.LSN)
		versions = append(versions, listed)
		return nil
	})
	if err != nil || len(versions) > 0 {
		return versions, lsn, err
	}
	at.LSN = lsn
	blocks, _, err := c.RelSize(ctx, at, key.RelFork)
	if err != nil || key.Block >= blocks {
		return nil, lsn, err
	}
	return []pageVersion{{Version: pageapi.Version{LSN: lsn, Kind: "none", Record: "unchanged"}, Earlier: true}}, lsn, nil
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
		if commit, ok := commits[v.XID]; ok && commit.End >= v.written && commit.End-v.written < xidCycle {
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
record that produced it. "everpage page get --lsn" prints a version.

A version that is older than the readable history, such as that of the base backup, is listed at the
first LSN at which it can be read. Versions that were replaced before then are left out.

XID is the transaction that wrote the record, and COMMITTED the time of its commit. An image does
not record its transaction. There is no time for a subtransaction, or for a transaction that has
not committed.

To list the version at an older kept point, give its --name. A branch lists only its own changes.
Within a transaction that rewrites a relation, REL still means the old file; use the new one's path.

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
				versions, lsn, err := readableVersions(ctx, c, pos, pg.PageKey{RelFork: rel.RelFork, Block: block}, limit)
				if err != nil {
					return rel.Wrap(err)
				}
				if len(versions) == 0 {
					return pageapi.Errorf(pageapi.NotFound, "%s block %d has no version at or before %s", rel.Title(), block, lsn)
				}
				if err := addCommitTimes(ctx, c, pos.Branch, versions); err != nil {
					return err
				}
				return g.print(cmd.OutOrStdout(), versions, func(w io.Writer) error { return printVersions(w, rel, block, versions) })
			})
		},
	}
	at.readFlags(c.Flags())
	rel.flags(c.Flags())
	c.Flags().IntVar(&limit, "limit", 0, "maximum `number` of versions to list (0: all)")
	return c
}

func printVersions(w io.Writer, rel relation.Fork, block pg.BlockNumber, versions []pageVersion) error {
	title := rel.Title()
	if rel.Name != "" { // while a relation is being rewritten, only the path leads to its new pages
		title += " (" + rel.String() + ")"
	}
	fmt.Fprintf(w, "%s block %d\n", title, block)
	rows := [][]string{{"LSN", "STORED AS", "BYTES", "RECORD", "XID", "COMMITTED"}}
	for _, v := range versions {
		xid := "-"
		if v.XID != 0 {
			xid = fmt.Sprint(v.XID)
		}
		record := v.Record
		if v.Earlier {
			record += " (written earlier)"
		}
		rows = append(rows, []string{v.LSN.String(), v.Kind, strconv.Itoa(v.Bytes), record, xid, cmp.Or(v.Time, "-")})
	}
	return columns(w, rows...)
}
