package reference

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file hands tenures to the destination, in a temporary table, and looks up which life a reference meant. A life is
// a number there. It is 0 for the row that holds the key at the end of the history.

// Tenures are those of one key of a table, for the values that more than one life may have held.
type Tenures struct {
	id    string   // distinguishes the lists in tenuresTable
	width int      // the number of columns in the key
	rows  [][]byte // each is the text of an array: the tenure's last position, its life, and the key's values
}

// tenuresTable has the tenures of all lists. Its column id names the list, and f is an element of Tenures.rows.
const tenuresTable = "pg_temp.everpage_tenures"

func (t *Tenures) add(last int64, life int, key [][]byte) {
	fields := [][]byte{strconv.AppendInt(nil, last, 10), strconv.AppendInt(nil, int64(life), 10)}
	t.rows = append(t.rows, sqlscript.ArrayText(append(fields, key...)))
}

// Stage returns the statements that must precede the queries of some lists, or "" if there are none. The lists may include
// nil and repetitions.
func Stage(lists []*Tenures) string {
	var inserts strings.Builder
	seen := map[*Tenures]bool{nil: true}
	for _, t := range lists {
		if seen[t] {
			continue
		}
		seen[t] = true
		fmt.Fprintf(&inserts, "INSERT INTO %s SELECT '%s', f::pg_catalog.text[] FROM pg_catalog.unnest(%s::pg_catalog.text[]) f;\n",
			tenuresTable, t.id, session.Literal(string(sqlscript.ArrayText(t.rows))))
	}
	if inserts.Len() == 0 {
		return ""
	}
	return "CREATE TEMPORARY TABLE " + tenuresTable + " (id pg_catalog.text, f pg_catalog.text[]) ON COMMIT DROP;\n" +
		inserts.String() + "ANALYZE " + tenuresTable + " (id);\n"
}

// Query returns a subquery with a row for each tenure: life held the key (k0, k1, ...) at the positions in (after, until].
// The last tenure of a key does not end: once a foreign key is dropped, children can outlive their parent and still mean it.
//
// convert takes expressions for the texts of a key, and returns those by which keys are compared.
func (t *Tenures) Query(convert func(texts []string) []string) string {
	var texts, names, keys []string
	for i := range t.width {
		texts = append(texts, fmt.Sprintf("f[%d]", 3+i))
	}
	for i, value := range convert(texts) {
		names = append(names, fmt.Sprintf("k%d", i))
		keys = append(keys, value+" AS "+names[i])
	}
	return fmt.Sprintf(`(
    SELECT *,
        coalesce(pg_catalog.lag(last) OVER same_key, -1) AS after,
        CASE WHEN pg_catalog.lead(last) OVER same_key IS NULL THEN %d ELSE last END AS until
    FROM (SELECT %s, f[1]::bigint AS last, f[2]::int AS life FROM %s WHERE id = '%s') tenure
    WINDOW same_key AS (PARTITION BY %s ORDER BY last))`,
		int64(math.MaxInt64), strings.Join(keys, ", "), tenuresTable, t.id, strings.Join(names, ", "))
}

// Strangers returns a FROM clause for the rows c that break the package's rule.
//
//   - tenures is the result of Query.
//   - children is a subquery for old references. Each has a key, which was in use from valid_from through valid_until.
//   - returning has the parents that will get their old keys back, in the same form. It may be empty. Every other key stays
//     with life 0.
//   - sameKey compares the keys of two aliases.
//
// In the SQL, meant is a tenure during which reference c was in use. p is the returning parent with that key, if any, and
// holder is its tenure. c breaks the rule if the two tenures are of different lives.
func Strangers(tenures, children, returning string, sameKey func(a, b string) string) string {
	during := func(row, tenure string) string {
		return sameKey(tenure, row) + fmt.Sprintf(" AND %[1]s.after < %[2]s.valid_until AND %[2]s.valid_from <= %[1]s.until", tenure, row)
	}
	meant := fmt.Sprintf("%s c\n    JOIN %s meant ON %s", children, tenures, during("c", "meant"))
	if returning == "" {
		return meant + "\n    WHERE meant.life <> 0"
	}
	return meant + fmt.Sprintf(`
    LEFT JOIN (%s p JOIN %s holder ON %s) ON %s
    WHERE meant.life <> coalesce(holder.life, 0)`, returning, tenures, during("p", "holder"), sameKey("p", "c"))
}
