package rescue

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file orders the tables of a batch so that parents are filled before their children. Tables whose foreign keys form
// a cycle have no such order, and are filled together.

// ancestorsQuery returns table $1, and those of the tables $2 to which foreign keys lead from it or from its partitions.
const ancestorsQuery = `
	WITH RECURSIVE up (id) AS (
	    SELECT $1::oid
	    UNION
	    SELECT confrelid FROM up
	    JOIN pg_constraint ON conrelid = id OR id IN (SELECT relid FROM pg_partition_ancestors(conrelid))
	    WHERE confrelid = ANY ($2::oid[]))
	TABLE up`

// groupByForeignKeys puts tables that refer to each other into one group, after the groups that they refer to.
//
// One table needs another if foreign keys within the batch lead to it, in any number of steps. If teams and users refer
// to each other, and posts refers to users, the groups are [teams users] and [posts].
func groupByForeignKeys(ctx context.Context, from *source, jobs []*job) (groups [][]*job, err error) {
	var oids []string
	for _, j := range jobs {
		oids = append(oids, j.table.oid)
	}
	ancestors := map[*job][]string{} // including the table itself
	for _, j := range jobs {
		ancestors[j], err = firstColumn(session.Query(ctx, from.conn, ancestorsQuery, j.table.oid, "{"+strings.Join(oids, ",")+"}"))
		if err != nil {
			return nil, err
		}
	}
	needs := func(j, other *job) bool {
		return j.table.oid != other.table.oid && slices.Contains(ancestors[j], other.table.oid)
	}
	grouped := map[*job]bool{}
	var visit func(*job)
	visit = func(j *job) {
		if grouped[j] {
			return
		}
		var group []*job
		for _, other := range jobs {
			if !grouped[other] && (other == j || (needs(j, other) && needs(other, j))) {
				grouped[other] = true
				group = append(group, other)
			} else if needs(j, other) {
				visit(other)
			}
		}
		groups = append(groups, group)
	}
	for _, j := range jobs {
		visit(j)
	}
	return groups, nil
}

// appendTogether appends to tables that refer to each other. Foreign keys are checked at the end of a statement, so it
// stages the rows of each table, and then inserts all of them in one.
func (d *database) appendTogether(ctx context.Context, group []*job) error {
	var appenders []*appender
	for i, j := range group {
		// A job assumes that those before it in j.batch have inserted their rows. That is not so within the group, so
		// each job gets a copy of the batch in which it is the group's first.
		j.batch = slices.Clone(j.batch)
		first := slices.Index(j.batch, group[0])
		j.batch[first], j.batch[first+i] = j, group[0]

		// With a waiting table, run inserts nothing, and leaves the missing rows there.
		a := &appender{job: j, conn: d.to, waitingTable: fmt.Sprint("everpage_waiting_", i)}
		if err := j.load(ctx, func() error { return a.run(ctx) }); err != nil {
			return err
		}
		appenders = append(appenders, a)
		// Publications are muted for the whole statement.
		if !slices.Equal(a.mutedPublications, appenders[0].mutedPublications) {
			return fmt.Errorf("tables %s and %s refer to each other, and subscribers have kept the rows of only one: drop a foreign key for the rescue",
				group[0].target(), j.target())
		}
	}
	// Nest the calls, so that the triggers and rules of all tables are disabled during the one statement.
	insert := func() error { return insertTogether(ctx, appenders) }
	for _, a := range appenders {
		inner := insert
		insert = func() error { return a.withDisabled(ctx, triggersQuery+" UNION ALL "+rulesQuery, inner) }
	}
	return appenders[0].withPublicationsMuted(ctx, insert)
}

// insertTogether inserts the waiting rows of all tables in one statement, which returns a count for each:
//
//	WITH i0 AS (INSERT ... RETURNING 1), i1 AS (...) SELECT (SELECT count(*) FROM i0), (SELECT count(*) FROM i1)
func insertTogether(ctx context.Context, appenders []*appender) error {
	var inserts, counts, targets []string
	for i, a := range appenders {
		inserts = append(inserts, fmt.Sprintf("i%d AS (%s RETURNING 1)", i, a.insertFrom("pg_temp."+a.waitingTable)))
		counts = append(counts, fmt.Sprintf("(SELECT pg_catalog.count(*) FROM i%d)", i))
		targets = append(targets, a.target())
	}
	first := appenders[0]
	var rows [][]string
	err := underSettings(ctx, first.sink, sqlscript.UseDatabaseSettings, func() (err error) {
		rows, err = first.sink.query(ctx, "WITH "+strings.Join(inserts, ", ")+" SELECT "+strings.Join(counts, ", "))
		return err
	})
	if err != nil {
		return first.explain(err, strings.Join(targets, " or "))
	}
	for i, a := range appenders {
		if a.result.Rows, err = strconv.ParseInt(rows[0][i], 10, 64); err != nil {
			return err
		}
		if err := a.finish(ctx, "pg_temp."+a.waitingTable); err != nil {
			return err
		}
	}
	return nil
}
