package inventory

import (
	"context"
	_ "embed"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file looks for the items of an inventory in a destination. Its SQL needs the search path pg_catalog.

//go:embed missing.sql
var missingSQL string

// missing returns a query for the items that are absent or incomplete. An incomplete item lacks one of its facts. The
// columns are label, whole_label, extension, absent, and lack, which is a phrase for the error. The inventory must not
// be empty.
func (items Inventory) missing() string {
	var rows []string
	for _, item := range items {
		texts := []string{item.Label, item.wholeLabel, item.kind, item.schema, item.whole, item.name, item.extension}
		rows = append(rows, fmt.Sprintf("(%s, ARRAY[%s]::text[], ARRAY[%s]::text[])",
			sqlscript.Literals(texts), sqlscript.Literals(item.facts), sqlscript.Literals(item.parents)))
	}
	return strings.Replace(expandFacts(missingSQL), "{items}", strings.Join(rows, ",\n        "), 1)
}

// MissingFromExtensions returns a query for what the destination's extensions lack, or "" if no item belongs to one. Its
// columns are object, reason and extension. The parts of an absent table are not listed.
func (items Inventory) MissingFromExtensions() string {
	items = slices.DeleteFunc(slices.Clone(items), func(item Item) bool { return item.extension == "" })
	if len(items) == 0 {
		return ""
	}
	return "WITH missing AS (" + items.missing() + `)
SELECT lack AS object, 'its extension does not create it' AS reason, extension FROM missing
WHERE extension IN (SELECT extname FROM pg_extension)
    AND (label = whole_label OR whole_label NOT IN (SELECT label FROM missing WHERE absent))
ORDER BY 1`
}

// Lacking returns the items that a destination does not have before the undo. One that it has keeps its definition.
func (items Inventory) Lacking(ctx context.Context, conn *pgconn.PgConn) (Inventory, error) {
	if len(items) == 0 {
		return nil, nil
	}
	rows, err := session.Query(ctx, conn, "SELECT label FROM ("+items.missing()+") m WHERE absent")
	if err != nil {
		return nil, err
	}
	absent := map[string]bool{}
	for _, row := range rows {
		absent[row[0]] = true
	}
	return slices.DeleteFunc(slices.Clone(items), func(item Item) bool { return !absent[item.Label] }), nil
}

// None is an argument of Check that lists no labels.
const None = "SELECT '' WHERE false"

// Check returns a statement that fails if an item outside of extensions is missing, or "" if there is none to check. It
// takes two queries for labels that the caller reports itself: those of the objects whose statements failed, and those of
// the items that it has decided not to create.
func (items Inventory) Check(failures, skipped string) string {
	if len(items) == 0 {
		return ""
	}
	return sqlscript.Do(fmt.Sprintf(check, failures, items.missing(), skipped)) + ";\n"
}

// check takes the queries for the failures, the missing items and the skipped ones. It excuses an absent item if it or its
// whole, such as its table, has failed. Any failure excuses an incomplete item, because the statements that complete one
// have labels of their own.
const check = `DECLARE
    failed text[] := ARRAY(%s);
    lacking text[] := ARRAY(SELECT lack FROM (%s) m
        WHERE extension = '' AND label NOT IN (%s)
            AND CASE WHEN absent THEN NOT ARRAY[label, whole_label] && failed ELSE failed = '{}' END
        ORDER BY lack COLLATE "C");
BEGIN
    IF lacking <> '{}' THEN
        RAISE 'the restored definitions lack %% of the objects that the history lists: %%',
            cardinality(lacking), array_to_string(lacking[:20], ', ')
            USING HINT = 'Check that pg_dump of a clone from before the accident writes them. "everpage rescue" without --definition copies the rows alone.';
    END IF;
END`
