package apply

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
)

// The program turns triggers and rules off, since their work is among the rows that it undoes. A role without that right
// can go on if none would fire. PostgreSQL then checks the foreign keys itself, after each statement.
//
// This file has the checks for such a role, and the order of writes that satisfies the foreign keys.

const turnTriggersOff = `BEGIN
    SET LOCAL session_replication_role = replica;
EXCEPTION WHEN insufficient_privilege THEN NULL;
END;
`

const triggersHint = "Connect as a superuser, or as a role that was granted SET ON PARAMETER session_replication_role."

// The bits of pg_trigger.tgtype.
const (
	onInsert = 4
	onDelete = 8
	onUpdate = 16
)

// refuseFiring fails if triggers are on, and one of some queries describes something that would fire. It needs the fixed
// settings.
func refuseFiring(queries []string) string {
	sql := "IF current_setting('session_replication_role') <> 'replica' THEN\n"
	for _, query := range queries {
		sql += fmt.Sprintf(`FOR everpage_name IN %s LOOP
    RAISE 'this role cannot turn triggers off, and the undo would fire %%', everpage_name USING HINT = '%s';
END LOOP;
`, query, triggersHint)
	}
	return sql + "END IF;\n"
}

// treeOf is a subquery for the OIDs of a table and its partitions.
func treeOf(from string) string {
	name := session.Literal(strings.TrimPrefix(from, "ONLY "))
	return strings.ReplaceAll(tableAndPartitions, "$1", "to_regclass("+name+")::oid")
}

// firedBy is a query for the enabled triggers and rules of a table that some events fire. events is an expression that
// combines onInsert, onDelete and onUpdate.
func firedBy(from, events string) string {
	return fmt.Sprintf(`SELECT pg_describe_object(tableoid, oid, 0) FROM pg_trigger
    WHERE tgrelid IN %[1]s AND tgenabled = 'O' AND NOT tgisinternal AND tgtype & %[2]s <> 0
    UNION ALL SELECT pg_describe_object(tableoid, oid, 0) FROM pg_rewrite
    WHERE ev_class IN %[1]s AND ev_enabled = 'O' AND %[2]s & CASE ev_type WHEN '2' THEN %[3]d WHEN '3' THEN %[4]d WHEN '4' THEN %[5]d END <> 0`,
		treeOf(from), events, onUpdate, onInsert, onDelete)
}

// cascadesFrom is a query for the foreign keys that pass changes of a table on, by CASCADE, SET NULL or SET DEFAULT.
func cascadesFrom(from string) string {
	return "SELECT pg_describe_object(tableoid, oid, 0) FROM pg_constraint WHERE confrelid IN " + treeOf(from) + " AND concat(confdeltype, confupdtype) ~ '[cnd]'"
}

// refuseRowTriggers fails if triggers are on, and the planned writes would fire a trigger or rule, or cascade. It
// follows markReinserts. No remaining row refers to a key that the plans remove for good, so a foreign key can only
// cascade if keys change hands or a row is replaced.
func (all steps) refuseRowTriggers() string {
	var queries []string
	for _, s := range all {
		if !s.isWritten() {
			continue
		}
		update := onUpdate
		if s.dest.partitioned() { // a row may move
			update |= onInsert | onDelete
		}
		events := fmt.Sprintf("(SELECT bit_or(CASE action WHEN 'i' THEN %d WHEN 'd' THEN %d WHEN 'r' THEN %d WHEN 'u' THEN %d END) FROM %s)",
			onInsert, onDelete, onInsert|onDelete, update, s.planned)
		rekeys := slices.ContainsFunc(s.dest.constraints, func(k *constraint) bool { return k.foreign && s.keysMayChangeHands(k) })
		queries = append(queries, firedBy(s.dest.name, events),
			fmt.Sprintf("%s AND (%t OR EXISTS (SELECT FROM %s WHERE "+isReinsert+"))", cascadesFrom(s.dest.name), rekeys, s.planned))
	}
	return refuseFiring(queries)
}

// refuseObjectTriggers fails if triggers are on, and restoring the objects would fire any. Besides event triggers, that
// concerns those of rows, since the statements fill columns and move rows between partitions.
func (p *Program) refuseObjectTriggers() string {
	queries := []string{"SELECT pg_describe_object(tableoid, oid, 0) FROM pg_event_trigger WHERE evtenabled = 'O'"}
	for _, sql := range p.schedule.Statements {
		for _, match := range fillPattern.FindAllStringSubmatch(sql, -1) {
			queries = append(queries, firedBy(match[1], fmt.Sprint(onUpdate)))
		}
		for _, match := range attachPattern.FindAllStringSubmatch(sql, -1) {
			queries = append(queries, firedBy(match[1], fmt.Sprint(onInsert|onDelete)), cascadesFrom(match[1]))
		}
	}
	return refuseFiring(queries)
}

var (
	fillPattern   = ddlPattern(`.*?UPDATE {table} SET \S+ = DEFAULT`)
	attachPattern = ddlPattern(`.*?ALTER TABLE {table} ATTACH PARTITION`)
)

// inKeyOrder sorts the steps so that parents return before their children, and are deleted after them. A cycle is broken
// where the search meets it, and PostgreSQL may then reject a write if triggers are on.
func (all steps) inKeyOrder() (sorted steps) {
	earlier := map[*step]steps{}
	for _, l := range all.links() {
		if l.parentStep.addsKeys(l.parent) {
			earlier[l.childStep] = append(earlier[l.childStep], l.parentStep)
		} else if l.parentStep.removesKeys(l.parent) {
			earlier[l.parentStep] = append(earlier[l.parentStep], l.childStep)
		}
	}
	visited := map[*step]bool{}
	var visit func(steps)
	visit = func(list steps) {
		for _, s := range list {
			if !visited[s] {
				visited[s] = true
				visit(earlier[s])
				sorted = append(sorted, s)
			}
		}
	}
	visit(all)
	return sorted
}
