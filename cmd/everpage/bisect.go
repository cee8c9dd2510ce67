package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/internal/values"
	"everpage/cmd/rows/incident/bisect"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// bisected is what bisect prints.
type bisected struct {
	XID    uint32   `json:"xid"`
	LSN    pg.LSN   `json:"lsn"`
	Time   jsonTime `json:"time"`
	Before string   `json:"before"`
	After  string   `json:"after"`
}

func bisectedOf(a bisect.Answer) bisected {
	return bisected{a.XID, a.End, jsonTime(a.Time), a.Before, a.After}
}

func (b bisected) String() string {
	lines := func(s string) string { return strings.ReplaceAll(s, "\n", "\n        ") }
	return fmt.Sprintf("transaction %d changed the result at %s (LSN %s)\nbefore: %s\nafter:  %s", b.XID, values.Time(pg.Timestamp(b.Time)), b.LSN, lines(b.Before), lines(b.After))
}

func newBisect(g *globals) *cobra.Command {
	var on cloneFlags
	var query bisect.Query
	var from, to string
	var all bool
	c := &cobra.Command{
		Use:   "bisect --query SQL --from TARGET [--to TARGET]",
		Short: "Find the commit that changed a query's result",
		Long: `Find a commit that changed the result of a query, by binary search between two targets. Each step
runs the query in a temporary clone; a day of history takes about twenty steps.

If the result changed several times, one of those commits is found. If it is the same at both ends,
none is found.

--all instead examines every commit that modified the query's tables or the definition of any
object. That takes one clone per commit, and the WAL of the period must still be available.

` + momentHelp,
		Example: `  everpage bisect --query 'select count(*) from orders where total < 0' --from 'yesterday 09:00' --to 'today 09:00'
  everpage bisect --all --database shop --query 'select price from products where id = 7' --from '2 hours ago'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if query.SQL == "" || from == "" {
				return usageError{errors.New("--query and --from are required")}
			}
			ctx := cmd.Context()
			client, pool, err := on.connect(g)
			if err != nil {
				return err
			}
			defer client.Close()
			targets := g.targets(client, "bisect")
			first, last, err := ends(ctx, targets, from, to)
			if err != nil {
				return err
			}
			query.Clone = func(ctx context.Context, at pg.LSN, fn func(*pgconn.Config) error) error {
				return pool.Once(ctx, pageapi.Position{Branch: first.Branch, LSN: at}, fn)
			}
			p := newProgress(os.Stderr, g.quiet)
			defer p.Done()
			history := bisect.History{
				Ask: query.Ask,
				Around: func(ctx context.Context, at pg.LSN) (before, after *bisect.Commit, err error) {
					return around(ctx, client, pageapi.Position{Branch: first.Branch, LSN: at})
				},
				Step: func(at, left pg.LSN) {
					p.Show("searching", 0, 0, fmt.Sprintf("%s of WAL left", values.Size(uint64(left))))
				},
			}
			var found *bisect.Answer
			err = targets.WithRange(ctx, first.LSN, last, func() (err error) {
				if !cmd.Flags().Changed("database") {
					if err := query.FindDatabase(ctx, first.LSN, last.LSN); err != nil {
						return err
					}
				}
				if all {
					return bisectAll(ctx, g, client, &query, p, first, last, cmd.OutOrStdout())
				}
				found, err = bisect.Find(ctx, history, first.LSN, last.LSN)
				return err
			})
			p.Done()
			if same, ok := errors.AsType[*bisect.Same](err); ok {
				return fmt.Errorf("%w (result in database %s: %q)", same, query.Database, same.Answer)
			}
			if err != nil || all {
				return err
			}
			v := bisectedOf(*found)
			return g.printf(cmd.OutOrStdout(), v, "%s\n", v.String()+"\nOther commits may have changed it too; use --all to find them.")
		},
	}
	f := c.Flags()
	f.StringVar(&query.SQL, "query", "", "`SQL` statement to run")
	f.StringVar(&query.Database, "database", "postgres", "`name` of the database to run the query in; if the query is not valid in the default, the only one in which it is")
	f.StringVar(&from, "from", "", "`target` before the change")
	f.StringVar(&to, "to", "", "`target` after the change (default: now)")
	f.BoolVar(&all, "all", false, "find all changes, by examining every commit that modified the query's tables")
	on.flags(f)
	return c
}

// bisectAll finds every commit between two positions that changed the answer.
func bisectAll(ctx context.Context, g *globals, client *pageapi.Client, query *bisect.Query, p *progress, first, last pageapi.Position, w io.Writer) error {
	began, err := client.State(ctx, first)
	if err != nil {
		return err
	}
	line, err := client.Line(ctx, last)
	if err != nil {
		return err
	}
	records, err := client.Records(ctx, line, first.LSN)
	if err != nil {
		return err
	}
	found := []bisected{}
	err = bisect.All(ctx, bisect.Log{
		Look:  query.Look,
		Next:  records.Next,
		Began: began.Cluster.Control.Copy.NextXID.XID(),
		Step: func(at pg.LSN) {
			p.Show("searching", int64(at-first.LSN), int64(last.LSN-first.LSN), fmt.Sprintf("%d changes found", len(found)))
		},
	}, first.LSN, func(a bisect.Answer) error {
		found = append(found, bisectedOf(a))
		return nil
	})
	p.Done()
	if err != nil {
		return fmt.Errorf("could not examine all commits: %w", err)
	}
	return g.print(w, found, func(w io.Writer) error {
		for _, f := range found {
			fmt.Fprintln(w, f)
		}
		_, err := fmt.Fprintf(w, "%s changed the result\n", count(len(found), "commit"))
		return err
	})
}

// ends finds the moments between which the change is. Both must be on one lineage.
func ends(ctx context.Context, targets *target.Resolver, from, to string) (first, last pageapi.Position, err error) {
	start := target.Text(from)
	start.Flag = "--from"
	if first, err = targets.Readable(ctx, start); err != nil {
		return first, last, fmt.Errorf("--from %q: %w", from, err)
	}
	var at target.Spec
	if to != "" {
		at = target.Text(to)
	}
	at.Flag = "--to"
	if last, err = targets.Readable(ctx, at); err != nil {
		return first, last, fmt.Errorf("--to %q: %w", to, err)
	}
	switch {
	case first.Branch != last.Branch:
		err = usageError{fmt.Errorf("--from is on lineage %d, but --to is on lineage %d; specify two targets on the same lineage", first.Branch, last.Branch)}
	case first.LSN >= last.LSN:
		err = usageError{fmt.Errorf("--from (%s) must be earlier than --to (%s)", first.LSN, last.LSN)}
	}
	return first, last, err
}

// around finds the ends of transactions beside a position.
func around(ctx context.Context, client *pageapi.Client, at pageapi.Position) (before, after *bisect.Commit, err error) {
	r, err := client.Resolve(ctx, pageapi.Target{Branch: at.Branch, LSN: at.LSN})
	if err != nil {
		return nil, nil, err
	}
	for _, e := range r.Around {
		c := &bisect.Commit{XID: e.XID, End: e.End, Time: e.Time}
		if e.End <= at.LSN {
			before = c
		} else if after == nil {
			after = c
		}
	}
	return before, after, nil
}
