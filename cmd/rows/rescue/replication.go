package rescue

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/replication"
)

// This file keeps rescued rows from the subscribers of logical replication that must not get them. DDL is not replicated,
// so a subscriber still has the rows of a dropped table, and lacks a new table. While such rows are written, the
// publications are muted: they publish nothing of this transaction.

// copyUnpublished copies the rows into a table that this transaction has created, with all its publications muted.
func (j *job) copyUnpublished(ctx context.Context, into string) (err error) {
	var allPublications []string
	if err := j.sink.exec(ctx, replication.Mute(into, allPublications)); err != nil {
		return err
	}
	if j.result.Rows, err = j.copyRows(ctx, into, j.table.columns); err != nil {
		return err
	}
	return j.sink.exec(ctx, replication.Unmute)
}

// formerPublications returns the publications whose subscribers have the rows already: the target has succeeded a
// dropped table that they published.
//
// The source lists each publication with the leaves that it published, which are the table or its partitions. If the
// destination has that publication, it tells by their OIDs which leaves have been dropped:
//
//   - None: the rows are published as usual.
//   - All: the publication is muted.
//   - Some: neither would be right for all rows, so the rescue fails.
func (a *appender) formerPublications(ctx context.Context) ([]string, error) {
	// Subscribers match tables by name, so they have not kept the rows under the target's.
	if a.As != a.table.name {
		return nil, nil
	}
	rows, err := session.Query(ctx, a.source.conn, "SELECT publication, name, array_agg(leaf) FROM "+replication.PublishedItem+
		" JOIN pg_class c ON c.oid = leaf WHERE relkind = 'r' AND leaf IN ("+replication.FamilyOf("$1::oid::regclass")+") GROUP BY 1, 2", a.table.oid)
	if err != nil {
		return nil, err
	}
	var former []string
	for _, row := range rows {
		dropped, err := firstColumn(session.Query(ctx, a.conn, `SELECT DISTINCT NOT EXISTS (SELECT FROM pg_class WHERE oid = leaf)
			FROM pg_publication p, unnest($3::oid[]) leaf WHERE p.oid = $1::oid AND pubname = $2`, row...))
		if err != nil {
			return nil, err
		}
		if len(dropped) > 1 {
			return nil, fmt.Errorf("the subscribers of publication %s have kept the rows of the dropped partitions of %s: append to each partition by its own name",
				row[1], a.target())
		}
		if slices.Contains(dropped, "t") {
			former = append(former, row[1])
		}
	}
	slices.Sort(former)
	return former, nil
}

// withPublicationsMuted runs fn, which writes the target's rows, so that no subscriber gets them twice.
func (a *appender) withPublicationsMuted(ctx context.Context, fn func() error) error {
	if a.mutedPublications == nil {
		return fn()
	}
	a.note(replication.UnpublishedNote)
	if err := a.sink.exec(ctx, replication.Mute(a.target(), a.mutedPublications)); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return a.sink.exec(ctx, replication.Unmute)
}
