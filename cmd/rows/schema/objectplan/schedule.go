package objectplan

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// phase orders the pieces of a Recovery. The undo writes its rows before phaseDefaults.
type phase int

const (
	phaseDefine phase = iota
	phaseKeys
	phaseAttach // a partition that has its indexes joins an existing table, which adopts them
	phaseForeignKeys
	phaseDefaults // and generated columns, which rewrite their tables
	phaseColumns
	phaseRest
	phasePrivileges
	phaseRefresh
	phases
)

// phaseOf returns the earliest phase of an entry.
func phaseOf(e *entry) phase {
	switch {
	case e.kind == "CONSTRAINT" && strings.Contains(e.sql, " NOT VALID;"): // a NOT NULL that old rows may violate
		return phaseRest
	case e.kind == "CONSTRAINT", e.kind == "INDEX", e.kind == "INDEX ATTACH":
		return phaseKeys
	case e.kind == "FK CONSTRAINT":
		return phaseForeignKeys
	case e.kind == "ACL", e.kind == "DEFAULT ACL", e.kind == "EVENT TRIGGER":
		return phasePrivileges
	case e.kind == "":
		return phaseDefaults
	case e.postData:
		return phaseRest
	}
	return phaseDefine
}

// Schedule is the part of a Recovery that a destination lacks.
type Schedule struct {
	// Before and After are PL/pgSQL statements that enclose the writing of rows. One that fails adds a row to Failures.
	// The caller drops the temporary routines that they create.
	Before, After string
	Statements    []string // the SQL of the pieces in both

	Restored      []string
	Notes         []string
	Seeded        []string          // restored extensions whose tables may keep their initial rows
	Refreshed     []string          // the qualified names of the materialized views that After fills
	Successors    []string          // objects that stand for destroyed ones
	Unselected    []string          // objects that are not selected, or need one that is not
	Irrecoverable map[string]string // the reasons, by object
}

// Failures is a temporary table with the columns object and reason.
const Failures = "pg_temp.everpage_failures"

// fate is what a Schedule does with a piece.
type fate int

const (
	fateNone fate = iota // it comes with another piece, or is not needed
	fatePresent
	fateOmitted
	fateCreated
)

// Schedule asks the destination, in a transaction with the search path pg_catalog, which pieces it has. written are the
// tables whose rows return, by their former OIDs.
func (r *Recovery) Schedule(ctx context.Context, conn *pgconn.PgConn, written []pg.Oid) (*Schedule, error) {
	tested := slices.DeleteFunc(slices.Clone(r.pieces), func(p *piece) bool { return p.present == "" })
	var tests strings.Builder
	for _, p := range tested {
		tests.WriteString("SELECT " + p.present + ";\n")
	}
	results, err := conn.Exec(ctx, existsFunction+definitionFunction+tests.String()).ReadAll()
	if err != nil {
		return nil, err
	}
	s := &scheduler{
		present: map[*piece]bool{}, fates: map[*piece]fate{}, phases: map[*piece]phase{},
		children: map[*piece][]*piece{}, comments: map[*piece]string{},
	}
	for _, p := range r.pieces {
		s.children[p.parent] = append(s.children[p.parent], p)
		if p.kind == "COMMENT" {
			s.comments[p.whole] += p.sql
		}
	}
	for i, p := range tested {
		s.present[p] = string(results[len(results)-len(tested)+i].Rows[0][0]) == "t"
	}
	result := &Schedule{Irrecoverable: map[string]string{}, Notes: slices.Clone(r.notes)}
	s.statements[phaseRest] = []string{resumeSuspended}
	var verify strings.Builder
	for _, p := range r.pieces {
		fate := s.fate(p)
		listed := p.present != "" && s.fate(p.whole) != fate
		switch {
		case fate == fateCreated && p.irrecoverable != "":
			result.Irrecoverable[p.label] = p.irrecoverable
		case fate == fateCreated:
			s.place(p)
			s.recordRefresh(p)
			if listed {
				result.Restored = append(result.Restored, p.label)
			}
			if p.seeded {
				result.Seeded = append(result.Seeded, p.label)
			}
			if p.present != "" && p.sql == "" {
				fmt.Fprintf(&verify, "INSERT INTO %s SELECT %s, 'pg_dump does not write it' WHERE (%s) IS NOT TRUE;\n", Failures, session.Literal(p.label), p.present)
			}
		case fate == fateOmitted && listed:
			result.Unselected = append(result.Unselected, p.label)
		case fate == fatePresent && listed && p.kind != "" && p.kind != kindDetail:
			result.Successors = append(result.Successors, p.label)
		}
	}
	describeAccess, checkAccess, refills := r.guardAccess(written)
	if len(result.Restored) == 0 && !refills {
		return result, nil
	}
	setUp := setUpStatements + existsFunction + definitionFunction + createSuspended +
		"CREATE TEMPORARY TABLE " + Failures + " (object text, reason text) ON COMMIT DROP"
	result.Statements = s.raw
	result.Notes = append(result.Notes, s.notes...)
	result.Refreshed = s.refreshed
	result.Before = "EXECUTE " + session.Literal(setUp) + ";\n" + describeAccess + strings.Join(slices.Concat(s.statements[:phaseDefaults]...), "")
	result.After = strings.Join(slices.Concat(s.statements[phaseDefaults:]...), "") + verify.String() + checkAccess
	return result, nil
}

type scheduler struct {
	present    map[*piece]bool
	fates      map[*piece]fate
	phases     map[*piece]phase
	children   map[*piece][]*piece // by their parent
	comments   map[*piece]string
	notes      []string
	refreshed  []string
	statements [phases][]string
	raw        []string
}

func (s *scheduler) created(p *piece) bool { return s.fate(p) == fateCreated }

func (s *scheduler) omitted(p *piece) bool { return s.fate(p) == fateOmitted }

func (s *scheduler) fate(p *piece) (f fate) {
	if f, ok := s.fates[p]; ok || p == nil {
		return f
	}
	s.fates[p] = fateNone // ends a cycle
	fresh := s.created(p.whole)
	switch {
	case p.kind == "INDEX ATTACH": // an existing table attaches the indexes of its partitions itself
		if slices.ContainsFunc(p.needs, func(n *piece) bool { return s.created(n) && s.created(n.parent) && s.created(n.parent.whole) }) {
			f = fateCreated
		}
	case p.present == "" && !fresh, p.inline && fresh:
	case s.present[p] && (!fresh || p.irrecoverable != ""):
		f = fatePresent
	case !p.selected, s.omitted(p.whole), slices.ContainsFunc(p.needs, s.omitted):
		f = fateOmitted
	case p.kind == "ALIGN" && s.created(p.parent):
	case p.phase == phaseKeys && p.parent != nil && !fresh: // the index of the partitioned table recurses
	default:
		f = fateCreated
	}
	s.fates[p] = f
	return f
}

// place adds the statements of a piece to their phase. Keys and foreign keys precede the rows where they can, because
// the undo finds its conflicts by them.
func (s *scheduler) place(p *piece) {
	in, sql, fresh := p.phase, p.sql, s.created(p.whole)
	switch {
	case p.kind == "TABLE ATTACH" && !s.created(p.parent):
		in = phaseAttach
	case p.kind == "PUBLICATION", p.kind == "PUBLICATION TABLE" && !fresh:
		s.notes = append(s.notes, "subscribers have missed the changes that were made without "+p.label)
	case p.kind == kindDetail && in == phaseKeys: // a successor's replica identity
	case fresh, p.kind == "INDEX ATTACH":
		in = max(in, s.phases[p.whole])
	case p.kind == "DEFAULT":
		in = phaseDefaults
	case p.kind == "FK CONSTRAINT" && p.validate != "":
		sql = strings.TrimSuffix(sql, ";") + " NOT VALID"
		defer s.add(phaseRest, "the validity of "+p.label, p.validate, evaluated(p.kind, p.validate))
	case in == phaseKeys && p.partitioned:
		in = phaseRest
		sql = s.withPartitions(p)
	case p.kind == "IDENTITY", p.kind == "FK CONSTRAINT", in == phaseKeys && (p.whole == nil || slices.ContainsFunc(p.needs, s.created)):
		in = phaseRest
	case p.kind == "INLINE" && strings.HasPrefix(p.label, "constraint"):
		in = phaseRest
	}
	for _, n := range p.needs {
		in = max(in, s.phases[n])
	}
	s.phases[p] = in
	run := p.guard + evaluated(p.kind, sql)
	if in == phaseAttach && p.kind == "TABLE ATTACH" && p.whole.bounds != "" {
		run = attachWithRows(sql, p.whole.bounds)
	}
	s.add(in, p.label, sql, run)
	if p.completion != "" {
		s.phases[p] = max(in, phaseDefaults)
		s.add(s.phases[p], "the type of "+p.label, p.completion, evaluated(p.kind, p.completion))
	}
}

func (s *scheduler) recordRefresh(p *piece) {
	if p.populated != "" {
		s.refreshed = append(s.refreshed, p.populated)
	}
}

// withPartitions returns the statements for an index or a key of an existing partitioned table. The surviving partitions
// get theirs first, with their names and properties. The table then adopts those, and indexes its newer partitions.
func (s *scheduler) withPartitions(p *piece) (sql string) {
	for _, child := range s.children[p] {
		if child.phase == phaseKeys && child.survives && !s.present[child] {
			sql += s.withPartitions(child) + s.comments[child] + "\n"
		}
	}
	recursive := strings.Replace(p.sql, "ALTER TABLE ONLY ", "ALTER TABLE ", 1)
	return sql + strings.Replace(recursive, " ON ONLY ", " ON ", 1)
}

// add adds DDL to a phase. run is the statement that carries it out.
func (s *scheduler) add(in phase, label, ddl, run string) {
	if ddl != "" {
		s.raw = append(s.raw, ddl)
		s.statements[in] = append(s.statements[in], fmt.Sprintf(attempt, session.Literal(run), session.Literal(label)))
	}
}

// attempt takes statements and their label. Errors that a retry may not meet, such as lock timeouts, end the undo.
const attempt = `BEGIN
    EXECUTE %s;
EXCEPTION WHEN lock_not_available OR transaction_rollback OR insufficient_resources OR insufficient_privilege THEN RAISE;
    WHEN OTHERS THEN INSERT INTO ` + Failures + ` VALUES (%s, SQLERRM);
END;
`

// existsFunction tests for an object by its address, or for a privilege in its catalog's column acl.
const existsFunction = `CREATE OR REPLACE FUNCTION pg_temp.everpage_exists(type text, names text[], arguments text[],
    acl text = NULL, who text = NULL, privilege text = NULL, grantable bool = NULL) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    o record;
    items aclitem[];
BEGIN
    SELECT * INTO o FROM pg_get_object_address(type, names, arguments);
    IF acl = 'attacl' THEN
        items := (SELECT attacl FROM pg_attribute WHERE (attrelid, attnum) = (o.objid, o.objsubid));
    ELSIF acl IS NOT NULL THEN
        EXECUTE format('SELECT %I FROM %s WHERE oid = $1', acl, o.classid::regclass) INTO items USING o.objid;
    END IF;
    RAISE no_data_found; -- releases the lock on the object
EXCEPTION
    WHEN no_data_found THEN RETURN acl IS NULL OR EXISTS (SELECT FROM aclexplode(nullif(items, '{}'))
        WHERE ` + sqlscript.GranteeName + ` = who AND privilege_type = privilege AND is_grantable >= grantable);
    WHEN wrong_object_type OR undefined_object OR undefined_table OR undefined_column OR undefined_function OR invalid_schema_name
        OR invalid_catalog_name OR invalid_parameter_value THEN RETURN false;
END $$;
`
