package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/clone"
	"everpage/cmd/internal/rows/bisect"
	"everpage/cmd/internal/session"
	"everpage/cmd/internal/target"
	"everpage/cmd/internal/values"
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
	var query, database, from, to string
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
		Example: `  everpage bisect --database shop --query 'select count(*) from orders where total < 0' --from 'yesterday 09:00' --to 'today 09:00'
  everpage bisect --all --database shop --query 'select price from products where id = 7' --from '2 hours ago'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if query == "" || from == "" {
				return usageError{errors.New("--query and --from are required")}
			}
			ctx := cmd.Context()
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			pool, err := on.pool(g, client)
			if err != nil {
				return err
			}
			targets := g.targets(client, "bisect")
			first, last, err := ends(ctx, targets, from, to)
			if err != nil {
				return err
			}
			p := newProgress(os.Stderr, g.quiet)
			defer p.done()
			if all {
				return targets.WithRange(ctx, first.LSN, last, func() error {
					return bisectAll(ctx, g, client, pool, p, first, last, database, query, cmd.OutOrStdout())
				})
			}
			history := bisect.History{
				Ask: func(ctx context.Context, at pg.LSN) (string, error) {
					return ask(ctx, pool, pageapi.Position{Branch: first.Branch, LSN: at}, database, query)
				},
				Around: func(ctx context.Context, at pg.LSN) (before, after *bisect.Commit, err error) {
					return around(ctx, client, pageapi.Position{Branch: first.Branch, LSN: at})
				},
				Step: func(at, left pg.LSN) {
					p.show("searching", 0, 0, fmt.Sprintf("%s of WAL left", values.Size(uint64(left))))
				},
			}
			var found *bisect.Answer
			err = targets.WithRange(ctx, first.LSN, last, func() (err error) {
				found, err = bisect.Find(ctx, history, first.LSN, last.LSN)
				return err
			})
			p.done()
			if same, ok := errors.AsType[*bisect.Same](err); ok {
				return fmt.Errorf("%w (result: %q)", same, same.Answer)
			}
			if err != nil {
				return err
			}
			v := bisectedOf(*found)
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
				_, err := fmt.Fprintln(w, v.String()+"\nOther commits may have changed it too; use --all to find them.")
				return err
			})
		},
	}
	f := c.Flags()
	f.StringVar(&query, "query", "", "`SQL` statement to run")
	f.StringVar(&database, "database", "postgres", "`name` of the database to run the query in")
	f.StringVar(&from, "from", "", "`target` before the change")
	f.StringVar(&to, "to", "", "`target` after the change (default: now)")
	f.BoolVar(&all, "all", false, "find all changes, by examining every commit that modified the query's tables")
	on.flags(f)
	return c
}

// ends finds the moments between which the change is. Both must be on one branch.
func ends(ctx context.Context, targets *target.Resolver, from, to string) (first, last pageapi.Position, err error) {
	if first, err = targets.Readable(ctx, target.Text(from)); err != nil {
		return first, last, fmt.Errorf("--from %q: %w", from, err)
	}
	var at target.Spec
	if to != "" {
		at = target.Text(to)
	}
	if last, err = targets.Readable(ctx, at); err != nil {
		return first, last, fmt.Errorf("--to %q: %w", to, err)
	}
	switch {
	case first.Branch != last.Branch:
		err = usageError{fmt.Errorf("--from is on lineage %d, but --to is on lineage %d; specify two targets on the same branch", first.Branch, last.Branch)}
	case first.LSN >= last.LSN:
		err = usageError{fmt.Errorf("--from (%s) must be earlier than --to (%s)", first.LSN, last.LSN)}
	}
	return first, last, err
}

// ask runs the query as of a position. Its answer is all rows as text, a line each.
func ask(ctx context.Context, pool *clone.Pool, at pageapi.Position, database, query string) (answer string, err error) {
	err = inside(ctx, pool, at, database, func(conn *pgconn.PgConn) error {
		answer, err = answerOf(ctx, conn, query)
		answer = session.Display(ctx, conn, answer)
		return err
	})
	if missing, ok := notThere(err); ok { // the database
		return missing, nil
	}
	return answer, err
}

// undefined are the codes of errors about what there is not (errcodes.txt): a table, column, object or function, a database or a schema.
var undefined = []string{"42P01", "42703", "42704", "42883", "3D000", "3F000"}

// notThere is the answer of a query that asks for a table, a column or the like that there is not: it may be made later, or was dropped.
func notThere(err error) (answer string, ok bool) {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || !slices.Contains(undefined, e.Code) {
		return "", false
	}
	return "ERROR: " + e.Message, true
}

// inside runs fn with a connection to a database as of a position.
func inside(ctx context.Context, pool *clone.Pool, at pageapi.Position, database string, fn func(*pgconn.PgConn) error) error {
	return pool.Once(ctx, at, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, session.ForQuery(config, database))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return fn(conn)
	})
}

// answerOf runs the query in a transaction that it leaves open, so that its locks tell what it has read. The answer is in
// the session's encoding.
func answerOf(ctx context.Context, conn *pgconn.PgConn, query string) (string, error) {
	query, err := session.Encode(ctx, conn, query)
	if err != nil {
		return "", err
	}
	if err := session.Exec(ctx, conn, "BEGIN"); err != nil {
		return "", err
	}
	rows := conn.ExecParams(ctx, query, nil, nil, nil, nil).Read()
	if missing, ok := notThere(rows.Err); ok { // which depends on the catalogs only
		return missing, session.Exec(ctx, conn, "ROLLBACK; BEGIN; SET LOCAL search_path = pg_catalog")
	}
	if rows.Err != nil {
		return "", rows.Err
	}
	if err := session.Exec(ctx, conn, "SET LOCAL search_path = pg_catalog"); err != nil {
		return "", err
	}
	// A foreign server is reached only if the user asked for that, with --allow-network.
	if err := session.CheckRecoverable(ctx, conn, true); err != nil {
		return "", fmt.Errorf("cannot run the query against history: %w", err)
	}
	var lines []string
	for _, row := range rows.Rows {
		values := make([]string, len(row))
		for i, v := range row {
			if values[i] = string(v); v == nil {
				values[i] = "NULL"
			}
		}
		lines = append(lines, strings.Join(values, " | "))
	}
	return strings.Join(lines, "\n"), nil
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
