package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// foundRelation is one relation, for the time that it had the name.
type foundRelation struct {
	Relation string      `json:"relation"`
	Oid      pg.Oid      `json:"oid"`
	Kind     string      `json:"kind"`
	From     *nameChange `json:"from,omitempty"` // absent: before the history begins
	To       *nameChange `json:"to,omitempty"`   // absent: it still has the name
	Last     pg.LSN      `json:"last_lsn"`       // at which it had the name
}

// nameChange is the commit that gave a relation its name, or took it.
type nameChange struct {
	What string   `json:"what"`            // created, renamed or dropped
	Name string   `json:"other,omitempty"` // before or after a rename
	XID  uint32   `json:"xid"`
	LSN  pg.LSN   `json:"lsn"`
	Time jsonTime `json:"time"`
}

func changeOf(m pgcatalog.Moment, what, other string) *nameChange {
	if m.End == 0 {
		return nil
	}
	if other != "" {
		what = "renamed"
	}
	return &nameChange{what, other, m.XID, m.End, jsonTime(m.Time)}
}

// text tells of a change; preposition goes before the other name.
func (c *nameChange) text(none, preposition string) string {
	if c == nil {
		return none
	}
	what := c.What
	if c.Name != "" {
		what += " " + preposition + " " + c.Name
	}
	return fmt.Sprintf("%s %s (%s)", what, values.Time(pg.Timestamp(c.Time)), c.LSN)
}

func newRelFind(g *globals) *cobra.Command {
	var at targetFlags
	var database string
	c := &cobra.Command{
		Use:   "find NAME",
		Short: "Find when a relation was created, renamed or dropped",
		Long: `List every relation that had the name NAME at any time in the retained history, most recent first,
and show when it was created, renamed or dropped. Relations in dropped databases are included. NAME
is written as in psql: orders, public.orders or shop.public.orders.

LAST SEEN AT is the latest LSN at which the relation exists under that name. Pass it as --lsn to
"everpage rescue", "everpage clone create" or "everpage page get".`,
		Example: "  everpage rel find orders\n  everpage rel find shop.public.orders -o json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			which, err := relation.ParseName(args[0], database)
			if err != nil {
				return err
			}
			return g.withClient(cmd.Context(), func(_ context.Context, c *pageapi.Client) error {
				lives, err := relation.History(cmd.Context(), g.targets(c, "rel find"), at.Spec, which)
				if err != nil {
					return err
				}
				defer g.pointToOtherSources(cmd, searchRelation(which, "rel find", database))
				if len(lives) == 0 {
					return pageapi.Errorf(pageapi.NotFound, "no relation named %s exists in the retained history", which)
				}
				list := []foundRelation{}
				for _, l := range lives {
					f := foundRelation{Relation: l.String(), Oid: l.Oid, Kind: l.Kind, From: changeOf(l.From, "created", l.Before), To: changeOf(l.To, "dropped", l.After), Last: l.Last}
					list = append(list, f)
				}
				return g.print(cmd.OutOrStdout(), list, func(w io.Writer) error {
					rows := [][]string{{"RELATION", "KIND", "FROM", "TO", "LAST SEEN AT"}}
					for _, f := range list {
						rows = append(rows, []string{f.Relation, f.Kind, f.From.text("before the history begins", "from"), f.To.text("still exists", "to"), f.Last.String()})
					}
					return columns(w, rows...)
				})
			})
		},
	}
	at.readFlags(c.Flags())
	c.Flags().StringVar(&database, "database", "", "`name` of the database to search (default: all)")
	return c
}

// searchRelation searches another source for a relation, which a subcommand was given as an argument and --database.
func searchRelation(name relation.Name, subcommand, database string) sourceSearch {
	command := "everpage " + subcommand + " " + hint.Quote(name.String())
	if database != "" {
		command += " --database " + hint.Quote(database)
	}
	return func(ctx context.Context, targets *target.Resolver) (found, _ string, err error) {
		lives, err := relation.History(ctx, targets, target.Spec{}, name)
		if len(lives) > 0 {
			found = fmt.Sprintf("a relation named %s in its history", name)
		}
		return found, command, err
	}
}
