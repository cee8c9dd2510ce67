package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi/datadir"
)

// This file runs a rescue with definitions. Package objectplan writes the DDL; here the new tables get their rows.

// restorer brings tables and schemas back with their definitions. The destination decides which objects it lacks, so that
// a script does the same as a connection, whenever it runs.
type restorer struct {
	*Batch
	source  *source
	sink    sink
	plan    *objectplan.Rescue
	members []*member
	checks  []objectplan.Step // of the derived members' columns, before the rows
	result  Result
}

// member is a table that the rescue creates: one that was named, or that DROP ... CASCADE of the named tables and schemas
// removes, such as a partition.
type member struct {
	*table
	parent   *member // if it is a partition of another member
	hashed   bool    // it is partitioned by hash
	unlogged bool
	derived  bool // it takes columns from a table that it inherits from, or from a type
}

// prepare reads all that it needs from the source's catalogs, before any code of the source's users can run.
func (r *restorer) prepare(ctx context.Context, from *source, encoding string) (err error) {
	r.source = from
	request := objectplan.Request{Encoding: encoding, SkipConflicts: r.SkipConflicts}
	var named []*table
	for _, wanted := range r.Tables {
		t, err := from.find(ctx, wanted.Table)
		if err != nil {
			return err
		}
		request.Tables = append(request.Tables, t.oid)
		named = append(named, t)
	}
	for _, name := range r.Schemas {
		oid, err := from.findSchema(ctx, name)
		if err != nil {
			return err
		}
		request.Schemas = append(request.Schemas, oid)
	}
	const cachedPages = 1024
	catalogs := tabledef.Cached(datadir.CatalogSource(r.history.Pages.Past(r.history.target.Branch)), cachedPages)
	if request.Objects, err = objects.Read(ctx, catalogs, r.history.target.LSN, r.history.database); err != nil {
		return err
	}
	if r.plan, err = objectplan.PlanRescue(ctx, from.conn, r.Definitions, request); err != nil {
		return err
	}
	r.result.Notes = r.plan.Notes
	for _, t := range named {
		name := t.schema + "." + t.name
		if slices.Contains(r.plan.Undefined, t.oid) {
			return fmt.Errorf("pg_dump does not write the definition of %s, which belongs to an extension or to the system: rescue its rows without --definition", name)
		}
		if len(r.Tables)+len(r.Schemas) == 1 {
			r.result.Table = name
			r.result.As = name
		}
	}
	if err := r.findMembers(ctx); err != nil {
		return err
	}
	return r.describeTables(ctx)
}

// findSchema returns the OID of the schema of the given name, which is quoted as in SQL where needed.
func (s *source) findSchema(ctx context.Context, typed string) (string, error) {
	name, err := session.Encode(ctx, s.conn, typed)
	if err != nil {
		return "", fmt.Errorf("%w: %w", &absentError{"schema " + typed, typed}, err)
	}
	if err := session.Exec(ctx, s.conn, "SET search_path = pg_catalog"); err != nil {
		return "", err
	}
	rows, err := session.Query(ctx, s.conn, "SELECT oid, nspname ~ '^(pg_|information_schema$)' FROM pg_namespace WHERE oid = to_regnamespace($1)", name)
	switch {
	case err != nil:
		return "", err
	case len(rows) == 0:
		return "", &absentError{"schema " + typed, typed}
	case rows[0][1] == "t":
		return "", fmt.Errorf("cannot rescue the system schema %s", name)
	}
	return rows[0][0], nil
}

// membersQuery describes the tables $1, in their order.
const membersQuery = `SELECT c.oid, nspname, relname,
    relkind = 'p' AS partitioned,
    relpersistence = 'u' AS unlogged,
    (SELECT partstrat = 'h' FROM pg_partitioned_table WHERE partrelid = c.oid) AS hashed,
    reloftype <> 0 OR (NOT relispartition AND EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid)) AS derived,
    (SELECT inhparent FROM pg_inherits WHERE inhrelid = c.oid AND relispartition) AS parent
FROM unnest($1::oid[]) WITH ORDINALITY given (oid, place)
    JOIN pg_class c USING (oid)
    JOIN pg_namespace n ON n.oid = relnamespace
ORDER BY place`

func (r *restorer) findMembers(ctx context.Context) error {
	rows, err := session.Query(ctx, r.source.conn, membersQuery, "{"+strings.Join(r.plan.Tables, ",")+"}")
	if err != nil {
		return err
	}
	byOID := map[string]*member{}
	for _, row := range rows {
		t := &table{oid: row[0], schema: row[1], name: row[2], partitioned: row[3] == "t"}
		byOID[t.oid] = &member{table: t, unlogged: row[4] == "t", hashed: row[5] == "t", derived: row[6] == "t"}
	}
	for _, row := range rows {
		m := byOID[row[0]]
		m.parent = byOID[row[7]]
		r.members = append(r.members, m)
	}
	return nil
}

// describeTables reads the columns to copy for each member. A derived member gets a check, because its parent or type may
// have been altered in the destination. Unlogged tables fail the rescue, unless the user accepts them empty.
func (r *restorer) describeTables(ctx context.Context) (err error) {
	var unlogged []string
	for _, m := range r.members {
		if m.columns, err = columnsOf(ctx, r.source.conn, m.oid); err != nil {
			return err
		}
		if m.derived {
			check := checkColumns(m.quoted(), m.columns, "rescue only the rows, without --definition")
			r.checks = append(r.checks, objectplan.Step{Label: "table " + m.quoted(), SQL: check})
		}
		m.columns = slices.DeleteFunc(m.columns, func(c column) bool { return c.generated })
		if m.unlogged && !m.partitioned {
			unlogged = append(unlogged, m.schema+"."+m.name)
		}
	}
	if list := strings.Join(unlogged, ", "); list != "" && !r.EmptyUnlogged {
		return fmt.Errorf("the rows of unlogged tables are not in the WAL: %s; --empty-unlogged creates these tables without rows", list)
	} else if list != "" {
		r.result.Lacks = append(r.result.Lacks, "the rows of unlogged tables: "+list)
	}
	return nil
}

// load has the destination decide which objects it lacks, creates the tables, fills them, and adds their keys, triggers
// and other parts. It then checks the result, and asks the destination what became of each object.
func (r *restorer) load(ctx context.Context) (*Result, error) {
	if err := r.sink.exec(ctx, r.plan.Decide); err != nil {
		return nil, err
	}
	if err := r.checkComplete(ctx); err != nil {
		return nil, err
	}
	if err := r.run(ctx, slices.Concat(r.plan.Before, r.checks)); err != nil {
		return nil, err
	}
	var filled []sequences.Table
	for _, m := range r.members {
		if m.partitioned || m.unlogged {
			continue
		}
		filled = append(filled, sequences.Table{Name: m.quoted()})
		if err := r.fill(ctx, m); err != nil {
			return nil, fmt.Errorf("could not copy the rows of %s.%s: %w", m.schema, m.name, err)
		}
	}
	if err := r.run(ctx, r.plan.After); err != nil {
		return nil, err
	}
	if err := r.checkReferences(ctx); err != nil {
		return nil, err
	}
	if err := r.checkComplete(ctx); err != nil { // only now is it known whether indexes are valid
		return nil, err
	}
	if err := r.result.advanceSequences(ctx, r.sink, r.history.sequences, filled...); err != nil {
		return nil, err
	}
	outcomes, err := r.sink.query(ctx, objectplan.OutcomesQuery)
	if err != nil {
		return nil, err
	}
	for _, o := range outcomes {
		list := map[string]*[]string{"created": &r.result.Created, "left alone": &r.result.Existing, "not created": &r.result.Lacks}[o[0]]
		*list = append(*list, o[1])
	}
	return &r.result, r.sink.exec(ctx, objectplan.CleanUp)
}

// checkComplete has the destination fail if anything is left out that the user did not accept.
func (r *restorer) checkComplete(ctx context.Context) error {
	if r.AllowPartial {
		return nil
	}
	return r.sink.exec(ctx, sqlscript.Do(objectplan.RequireAll))
}

func (r *restorer) run(ctx context.Context, steps []objectplan.Step) error {
	for _, s := range steps {
		if err := r.sink.exec(ctx, s.SQL); sqlscript.State(err) == foreignKeyViolation {
			return fmt.Errorf("could not restore %s, so nothing was written: correct the rows, or add it as NOT VALID with --skip-conflicts: %w", s.Label, err)
		} else if err != nil {
			return fmt.Errorf("could not restore %s, so nothing was written: %w", s.Label, err)
		}
	}
	return nil
}

// fill copies the rows of a table, which has no triggers or rules yet. Below a hash-partitioned member, they are written
// through the topmost such member, so that the destination chooses their partitions again.
func (r *restorer) fill(ctx context.Context, m *member) error {
	into := m
	for p := m.parent; p != nil; p = p.parent {
		if p.hashed { // the hash of an enum value changes when the type is created again
			into = p
		}
	}
	j := &job{Request: Request{As: m.name, SkipConflicts: r.SkipConflicts}, source: r.source, table: m.table, sink: r.sink}
	// If the query cannot be planned under pg_catalog alone, the table's functions need the database's search path.
	m.needsUserPath = session.Exec(ctx, r.source.conn, "EXPLAIN "+m.query(m.columns)) != nil
	if err := j.refuseMisread(ctx, m.quoted(), m.columns, m.columns); err != nil {
		return err
	}
	err := j.load(ctx, func() error { return j.copyUnpublished(ctx, into.quoted()) })
	r.result.add(j.report())
	return err
}
