package rescue

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/sqlscript"
)

// This file runs a batch: it chooses the method, and encloses its work in the transaction. It also has the copier.

// Batch is all that one transaction brings back from one database. Names are in UTF-8, and quoted as in SQL where needed.
type Batch struct {
	Tables []Request

	// Definitions, if it is set, brings the tables and schemas back under their own names, with their definitions and
	// with the objects that DROP ... CASCADE removes with them. Of a Request, only Table is used.
	Definitions   *pgdump.Dumper
	Schemas       []string
	EmptyUnlogged bool // create unlogged tables without rows, instead of failing
	AllowPartial  bool // leave out the objects that cannot be restored, instead of failing
	TrustKeys     bool // as in Request
	SkipConflicts bool // keep large objects that differ, and add violated foreign keys as NOT VALID, instead of failing

	// Columns are added to the one table of the batch, instead of copying that table.
	Columns []string

	// SettingsOf is the role under whose settings the destination computes values. It is empty for the connecting role.
	SettingsOf string

	history history
}

// method is one of the ways to rescue a batch.
type method interface {
	// prepare examines the source, and writes nothing.
	prepare(ctx context.Context, from *source, encoding string) error
	// load runs inside the sink's transaction. The texts of its result are in the sessions' encoding.
	load(ctx context.Context) (*Result, error)
}

func (b *Batch) method(to sink) (method, error) {
	switch {
	case len(b.Columns) > 0 && (len(b.Tables) != 1 || b.Definitions != nil || len(b.Schemas) > 0):
		return nil, errors.New("columns are rescued from exactly one table, and without definitions")
	case len(b.Columns) > 0:
		return &columnRestorer{job: &job{Request: b.Tables[0], sink: to, history: b.history}, typed: b.Columns}, nil
	case len(b.Tables)+len(b.Schemas) == 0:
		return nil, errors.New("there is nothing to rescue")
	case b.Definitions != nil:
		return &restorer{Batch: b, sink: to}, nil
	case len(b.Schemas) > 0:
		return nil, errors.New("schemas are rescued only with their definitions")
	}
	return &copier{Batch: b, sink: to}, nil
}

// run rescues the batch from the source's session conn. Both sides use encoding as their client encoding. Nothing is sent
// to the sink until the method has examined the source.
func (b *Batch) run(ctx context.Context, conn *pgconn.PgConn, encoding string, to sink) (_ *Result, err error) {
	from := &source{conn}
	defer func() { err = sqlscript.DisplayError(ctx, conn, err) }()
	m, err := b.method(to)
	if err != nil {
		return nil, err
	}
	if err := session.Exec(ctx, conn, "SET client_encoding = "+session.Literal(encoding)); err != nil {
		return nil, err
	}
	if err := m.prepare(ctx, from, encoding); err != nil {
		return nil, err
	}
	if err := to.exec(ctx, sqlscript.Begin(encoding, sqlscript.Settings{Role: b.SettingsOf})); err != nil {
		return nil, err
	}
	result, err := m.load(ctx)
	if err != nil {
		return nil, err
	}
	if err := to.exec(ctx, sqlscript.UseFixedSettings+sqlscript.CheckWritten); err != nil {
		return nil, err
	}
	if err := to.exec(ctx, "COMMIT"); err != nil {
		return nil, err
	}
	result.convert(func(text string) string { return session.Display(ctx, conn, text) })
	return result, nil
}

// copier copies the rows of tables, without their definitions.
type copier struct {
	*Batch
	sink   sink
	jobs   []*job
	groups [][]*job // parents before children; the tables of one group refer to each other
}

func (c *copier) prepare(ctx context.Context, from *source, _ string) (err error) {
	for _, r := range c.Tables {
		j := &job{Request: r, source: from, sink: c.sink, history: c.history}
		if j.table, err = from.describe(ctx, r.Table); err != nil {
			return err
		}
		if err := j.chooseName(ctx); err != nil {
			return err
		}
		if i := slices.IndexFunc(c.jobs, func(other *job) bool { return other.target() == j.target() }); i >= 0 {
			return fmt.Errorf("both %s and %s would be copied into %s: name each table once, or choose other names with --as", c.jobs[i].table.quoted(), j.table.quoted(), j.target())
		}
		j.defaultName = r.As == ""
		c.jobs = append(c.jobs, j)
	}
	c.groups, err = groupByForeignKeys(ctx, from, c.jobs)
	c.jobs = slices.Concat(c.groups...)
	return err
}

// loadGroup copies the tables of a group. If there are several and all are appended to, their foreign keys allow no
// order, and one statement fills them all.
func (c *copier) loadGroup(ctx context.Context, group []*job) error {
	creates := slices.ContainsFunc(group, func(j *job) bool { return !j.Append })
	if to, connected := c.sink.(*database); connected && len(group) > 1 && !creates {
		return to.appendTogether(ctx, group)
	}
	for _, j := range group {
		if err := j.load(ctx, func() error { return c.sink.fill(ctx, j) }); err != nil {
			return err
		}
	}
	return nil
}

func (c *copier) load(ctx context.Context) (*Result, error) {
	for _, j := range c.jobs {
		j.batch = c.jobs
	}
	for _, group := range c.groups {
		err := c.loadGroup(ctx, group)
		if sqlscript.State(err) == foreignKeyViolation {
			return nil, fmt.Errorf("a rescued row refers to a row that the destination lacks, so nothing was written: "+
				"to bring that back too, name its table first, with another --table and --as; without --append and --as all rows go into a new table: %w", err)
		}
		if err != nil {
			return nil, err
		}
	}
	var all Result
	for _, j := range c.jobs {
		all.add(j.report())
	}
	if len(all.Tables) == 1 {
		return &all.Tables[0], nil
	}
	return &all, nil
}
