package hint

import "fmt"

// ExternalRows explains that an extension stores rows outside a table, and how to read them in a clone.
func ExternalRows(extension, database, table string, lineage uint32, lsn fmt.Stringer) string {
	return fmt.Sprintf(`extension %s stores its rows elsewhere, so only a clone can read them: run "everpage clone create past --branch %d --lsn %s", `+
		`and in its database %s run "\copy (SELECT * FROM %s) TO rows.csv CSV" in psql`, extension, lineage, lsn, database, table)
}
