package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"everpage/cmd/everpage/internal/fromstore"
	"everpage/cmd/internal/values"
	"everpage/wal/pg"
)

const infoFromStoreHelp = `

With --from-store the command needs no node. It shows what the object store can recover of one
source: the LSNs of each lineage and branch, and the kept points. The exit code is 6 if main has no
complete backup, or if a missing object costs a part of the history. The command reads no pages and
no WAL; "everpage prove --from-store" finds corrupt ones.`

func (g *globals) printStoreInfo(ctx context.Context, w io.Writer, opt fromstore.Options) error {
	info, err := fromstore.ReadInfo(ctx, opt)
	if err != nil {
		return ended(ctx, err)
	}
	if err := g.print(w, info, func(w io.Writer) error { return printStored(w, info) }); err != nil {
		return err
	}
	if len(info.Problems) > 0 {
		return verifyError{fmt.Errorf("the backup is incomplete: %s", strings.Join(info.Problems, "; "))}
	}
	return nil
}

func printStored(w io.Writer, info *fromstore.Info) error {
	summary := [][]string{
		{"cluster", info.Cluster}, {"source", info.Source}, {"size", values.Size(info.Bytes)}, {"newest root", storedTime(info.Written)},
	}
	if !info.WALWritten.IsZero() {
		summary = append(summary, []string{"newest WAL", storedTime(info.WALWritten)})
	}
	if !info.CopiedAt.IsZero() {
		summary = append(summary, []string{"copy as of", storedTime(info.CopiedAt)})
	}
	if len(info.Others) > 0 {
		summary = append(summary, []string{"other sources", strings.Join(info.Others, ", ") + " (select one with --source)"})
	}
	if err := columns(w, summary...); err != nil {
		return err
	}
	for _, table := range [][][]string{storedLineages(info.Lineages), storedBranches(info.Branches), storedPoints(info.Points)} {
		if len(table) == 1 { // only its heading
			continue
		}
		fmt.Fprintln(w)
		if err := columns(w, table...); err != nil {
			return err
		}
	}
	printPrefixed(w, "note:", info.Notes)
	return nil
}

func storedLineages(lineages []fromstore.Range) [][]string {
	rows := [][]string{{"LINEAGE", "POSTGRESQL", "TIMELINE", "FORKED FROM", "RECOVERABLE"}}
	for _, r := range lineages {
		name := fmt.Sprint(r.Number)
		if r.Name != "" {
			name += " (" + r.Name + ")"
		}
		rows = append(rows, []string{name, fmt.Sprintf("%d", r.Major), fmt.Sprint(r.Timeline), storedFork(r), storedRange(r)})
	}
	return rows
}

func storedBranches(branches []fromstore.Range) [][]string {
	rows := [][]string{{"BRANCH", "LINEAGE", "FORKED FROM", "RECOVERABLE"}}
	for _, r := range branches {
		rows = append(rows, []string{r.Name, fmt.Sprint(r.Number), storedFork(r), storedRange(r)})
	}
	return rows
}

func storedPoints(points []fromstore.KeptPoint) [][]string {
	rows := [][]string{{"KEPT POINT", "LINEAGE", "LSN", "TIME", "RECOVERABLE"}}
	for _, p := range points {
		recoverable := "no"
		if p.Recoverable {
			recoverable = "yes"
		}
		rows = append(rows, []string{p.Name, fmt.Sprint(p.Lineage), p.LSN.String(), storedTime(p.Time), recoverable})
	}
	return rows
}

func storedFork(r fromstore.Range) string {
	if r.Parent == 0 {
		return "-"
	}
	return fmt.Sprintf("%d at %s", r.Parent, r.Fork)
}

func storedRange(r fromstore.Range) string {
	switch {
	case r.Deleted:
		return "deleted"
	case r.Newest == 0:
		return "no"
	case r.Expired:
		return "only kept points"
	}
	return fmt.Sprintf("%s to %s", r.Oldest, r.Newest)
}

func storedTime(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return values.Time(pg.TimestampOf(t))
}
