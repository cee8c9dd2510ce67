package apply

import (
	"fmt"
	"math"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
)

// This file stages the tenures of referenced keys, for adoption.go. A tenure is a period in which a key stood for one
// row. Its life is a number for that row, and is 0 for the row that has the key now.

const tenuresTable = "pg_temp.everpage_tenures"

// stageTenures returns the statements that create tenuresTable, or "" if there are no tenures.
func stageTenures(references []*plan.Reference) string {
	var sql strings.Builder
	seen := map[*plan.Tenures]bool{nil: true}
	for _, r := range references {
		if seen[r.Tenures] {
			continue
		}
		seen[r.Tenures] = true
		fmt.Fprintf(&sql, "INSERT INTO %s SELECT '%s', f::pg_catalog.text[] FROM pg_catalog.unnest(%s::pg_catalog.text[]) f;\n",
			tenuresTable, r.Tenures.ID, session.Literal(string(sqlscript.ArrayText(r.Tenures.Rows))))
	}
	if sql.Len() == 0 {
		return ""
	}
	return fmt.Sprintf("CREATE TEMPORARY TABLE %[1]s (id pg_catalog.text, f pg_catalog.text[]) ON COMMIT DROP;\n%[2]sANALYZE %[1]s (id);\n", tenuresTable, &sql)
}

// tenuresQuery returns a subquery for the tenures, in which a life held a key in (after, until]. The last one of a key does not
// end: once a foreign key is dropped, children can outlive their parent and still mean it. parent is as for comparands.
func tenuresQuery(t *plan.Tenures, width int, parent []column) string {
	values := make([]string, width)
	for i := range values {
		values[i] = fmt.Sprintf("f[%d]", 3+i)
	}
	keys := side{keys: comparands(values, parent)}
	return fmt.Sprintf(`(SELECT *, coalesce(pg_catalog.lag(last) OVER w, -1) AS after,
            CASE WHEN pg_catalog.lead(last) OVER w IS NULL THEN %[4]d ELSE last END AS until
        FROM (SELECT %[2]s, f[1]::bigint AS last, f[2]::int AS life FROM %[3]s WHERE id = '%[5]s') x
        WINDOW w AS (PARTITION BY %[1]s ORDER BY last))`,
		keys.keyNames("x"), keys.keyList(), tenuresTable, int64(math.MaxInt64), t.ID)
}
