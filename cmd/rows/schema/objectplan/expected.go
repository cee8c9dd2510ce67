package objectplan

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/rows/schema/inventory"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
)

// This file ties a Schedule and a Rescue to the inventory, which checks them independently of pg_dump. The
// inventory lists the lost tables and their parts from the history's catalog pages. Either fails if an expected item
// does not exist at its end.

// expectedItems returns the items that the undo must bring back. An item that the destination lacks is excused only if the
// schedule names it to the user: as left out, or as having a successor, such as an equal index of another name.
//
// It adds the items with successors to Schedule.Successors, so that none is excused silently.
func (s *scheduler) expectedItems(lacking inventory.Inventory) inventory.Inventory {
	succeeded := map[string]bool{}
	for p, fate := range s.decided {
		if fate == fatePresent {
			succeeded[p.label] = true
		}
	}
	leftOut := slices.AppendSeq(slices.Clone(s.result.Unselected), maps.Keys(s.result.Irrecoverable))
	var expected inventory.Inventory
	for _, item := range lacking.Without(leftOut) {
		if !succeeded[item.Label] {
			expected = append(expected, item)
		} else if !slices.Contains(s.result.Successors, item.Label) {
			s.result.Successors = append(s.result.Successors, item.Label)
		}
	}
	return expected
}

// checkUndone returns the statements that check the result of an undo. What an extension lacks counts as a failure.
func checkUndone(expected inventory.Inventory) string {
	sql := expected.Check("SELECT object FROM "+Failures, inventory.None)
	if query := expected.MissingFromExtensions(); query != "" {
		sql += "INSERT INTO " + Failures + " SELECT object, reason FROM (" + query + ") m;\n"
	}
	return sql
}

// checkRescued returns the statements that check the result of a rescue, in the encoding of the source's session. An item
// is skipped if the destination does not create its unit. What an extension lacks counts as an omission of its unit.
func (r *rescuer) checkRescued(ctx context.Context) (string, error) {
	var lost []*objects.Object
	for _, o := range r.Objects {
		if r.inCascade[idOf(objects.ID{Class: o.Class, OID: o.OID})] { // a column returns only with its table
			lost = append(lost, o)
		}
	}
	items := inventory.Of(lost, r.Objects, nil)
	if len(items) == 0 {
		return "", nil
	}
	var labels, units []string
	for i, item := range items {
		p := r.pieceOf[idOf(item.ID)]
		if r.inCascade[idOf(item.Whole)] {
			p = cmp.Or(p, r.pieceOf[idOf(item.Whole)])
		} else if item.ID.Class == objects.Relations {
			items[i].AllowInvalid() // OutcomesQuery reports an index that newer partitions lack
		}
		if p != nil { // or else pg_dump has not written it
			labels = append(labels, item.Label)
			units = append(units, strconv.Itoa(r.unitOf(p).id))
		}
	}
	sql := "SET LOCAL jit = off;\n" + items.Check(inventory.None, fmt.Sprintf(skippedItems, sqlscript.Literals(labels), strings.Join(units, ",")))
	if query := items.MissingFromExtensions(); query != "" {
		sql += fmt.Sprintf(omitFromExtensions, query)
	}
	// The inventory's names are in the database's encoding. The source converts them by returning the text.
	converted, err := r.source.texts(ctx, "SELECT convert_from(decode($1, 'hex'), getdatabaseencoding())", hex.EncodeToString([]byte(sql)))
	if err != nil {
		return "", err
	}
	return strings.TrimSuffix(converted[0], ";\n"), nil
}

// skippedItems takes the labels of items, and the IDs of their units.
const skippedItems = `SELECT item FROM unnest(ARRAY[%s]::text[], '{%s}'::int[]) i (item, id)
            JOIN pg_temp.everpage_units USING (id) WHERE state <> 'created'`

// omitFromExtensions takes the query of Inventory.MissingFromExtensions.
const omitFromExtensions = `UPDATE pg_temp.everpage_units u
SET omits = omits || ARRAY(SELECT object || ', because ' || reason FROM (%s) m WHERE extension = u.names[1])
WHERE type = 'extension'`
