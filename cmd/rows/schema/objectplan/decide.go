package objectplan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file has the SQL by which the destination of a rescue decides. Each unit is a row of a temporary table, and gets
// the state 'left alone', 'created' or 'not created'. A step of the rescue runs only if its unit is 'created'.
//
// The role of a unit says what happens if the destination lacks it:
//
//	table          it must be created, or the rescue fails
//	dependent      it went with the tables, and is created if all that it needs is there
//	prerequisite   it is created if a created unit needs it
//	external       others need it, but it is never created
//	lost           it went with the tables, but cannot be created

// decide returns the statements with which the destination finds out which units it creates.
func (r *rescuer) decide() string {
	var rows []string
	for _, u := range slices.SortedFunc(maps.Keys(r.usedUnits), func(a, b *unit) int { return cmp.Compare(a.id, b.id) }) {
		var needs []string
		for needed := range u.needs {
			needs = append(needs, strconv.Itoa(needed.id))
		}
		slices.Sort(needs)
		name := r.namings[u.object]
		rows = append(rows, fmt.Sprintf("\n    (%d, '%s', '{%s}', ARRAY[%s]::text[], %s, %s)",
			u.id, u.role, strings.Join(needs, ","), sqlscript.Literals(u.omissionTexts), session.Literal(name.label), name.address))
	}
	return setUp + "INSERT INTO pg_temp.everpage_units VALUES" + strings.Join(rows, ",") + r.omitSubscriptions + ";\n" + sqlscript.Do(decideUnits)
}

// setUp creates the temporary objects of a rescue. In everpage_units, needs has the IDs of other units, and omits
// describes what the unit lacks even if it is created. type, names and arguments are its address for
// pg_get_object_address. missing is the label of the unit whose absence holds it back.
var setUp = setUpStatements + `CREATE TEMPORARY TABLE everpage_units (
    id int PRIMARY KEY, role text, needs int[], omits text[], label text, type text, names text[], arguments text[],
    state text, missing text) ON COMMIT DROP;
CREATE PROCEDURE pg_temp.everpage_create(unit int, statements text) LANGUAGE plpgsql AS $$
BEGIN
    IF (SELECT state FROM pg_temp.everpage_units WHERE id = unit) = 'created' THEN
        EXECUTE statements;
    END IF;
END $$;
`

// decideUnits sets the state of each unit, according to its role. The state of an unneeded prerequisite stays NULL.
const decideUnits = `DECLARE
    u record;
BEGIN
    -- A unit whose name is taken is left alone.
    FOR u IN TABLE pg_temp.everpage_units LOOP
        CONTINUE WHEN pg_temp.everpage_exists(u.type, u.names, u.arguments) IS FALSE;
        IF u.role = 'table' THEN
            RAISE '% already exists in the destination: drop or rename it, rescue only the missing tables with --table, or only rows, without --definition', u.label;
        END IF;
        UPDATE pg_temp.everpage_units SET state = 'left alone' WHERE id = u.id;
    END LOOP;
    -- What cannot be created holds back all that needs it.
    UPDATE pg_temp.everpage_units SET state = 'not created' WHERE state IS NULL AND role IN ('external', 'lost');
    LOOP
        UPDATE pg_temp.everpage_units a SET state = 'not created', missing = coalesce(b.missing, b.label) FROM pg_temp.everpage_units b
            WHERE a.state IS NULL AND b.id = ANY (a.needs) AND b.state = 'not created';
        EXIT WHEN NOT FOUND;
    END LOOP;
    FOR u IN SELECT * FROM pg_temp.everpage_units WHERE role = 'table' AND state = 'not created' ORDER BY id LOOP
        RAISE '% needs %, which the destination lacks: rescue that first, or together with it', u.label, u.missing;
    END LOOP;
    -- The rest is created, with the prerequisites that it needs.
    UPDATE pg_temp.everpage_units SET state = 'created' WHERE state IS NULL AND role <> 'prerequisite';
    LOOP
        UPDATE pg_temp.everpage_units SET state = 'created'
            WHERE state IS NULL AND id IN (SELECT unnest(needs) FROM pg_temp.everpage_units WHERE state = 'created');
        EXIT WHEN NOT FOUND;
    END LOOP;
END`

// OutcomesQuery lists what happens to the objects. One that exists although it needs a created one is not the original,
// but another object of its name: a view or a sequence that has followed a renamed table, for example.
//
// Each row has a state and a phrase. The three branches of the union yield the unit itself, its omissions, and a
// partitioned index that has remained invalid.
const OutcomesQuery = `SELECT o.* FROM pg_temp.everpage_units u, LATERAL (
        SELECT state = 'left alone' AND EXISTS (SELECT FROM pg_temp.everpage_units WHERE id = ANY (u.needs) AND state = 'created')) t (taken), LATERAL (
        SELECT CASE WHEN taken THEN 'not created' ELSE state END, label || CASE
                WHEN taken THEN ', because another object has its name now'
                WHEN missing IS NOT NULL THEN ', which needs ' || missing
                WHEN state = 'created' AND type = 'extension' THEN ', with only its initial rows and privileges'
                WHEN state = 'not created' AND type = 'table column' THEN ', which --column brings back' ELSE '' END
            WHERE state = 'created' OR role IN ('dependent', 'lost')
        UNION ALL SELECT 'not created', unnest(omits) WHERE state = 'created'
        UNION ALL SELECT 'not created', label || ' on all current partitions, without which it is invalid'
            WHERE state = 'created' AND type = 'index' AND EXISTS (SELECT FROM pg_index JOIN pg_class c ON c.oid = indexrelid
                JOIN pg_namespace n ON n.oid = relnamespace WHERE relname = names[2] AND nspname = names[1] AND NOT indisvalid)) o (outcome, object)
    ORDER BY 1, 2`

// RequireAll is the body of a DO statement that fails if anything is left out.
const RequireAll = `DECLARE
    omitted text := (SELECT string_agg(object, E'\n' ORDER BY object) FROM (` + OutcomesQuery + `) o WHERE outcome = 'not created');
BEGIN
    IF omitted IS NOT NULL THEN
        RAISE 'not everything can be restored, so nothing was written: add missing tables with --table, rename objects that are in the way, or restore the rest with --allow-partial'
            USING DETAIL = E'These cannot be restored:\n' || omitted;
    END IF;
END`

// CleanUp drops the temporary routines of a Rescue.
const CleanUp = "DROP ROUTINE pg_temp.everpage_create, pg_temp.everpage_evaluate, pg_temp.everpage_reset_privileges, pg_temp.everpage_exists"
