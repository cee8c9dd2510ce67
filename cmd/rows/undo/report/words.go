package report

import (
	"fmt"
	"strings"

	"everpage/wal/pg"
)

// This file has the phrases that reports and error messages share.

// Describe names some transactions: "transaction 750", "transactions 750, 752", or "20 transactions from 750 to 790".
func Describe(xids []pg.TransactionID) string {
	if len(xids) > 5 {
		return fmt.Sprintf("%d transactions from %d to %d", len(xids), xids[0], xids[len(xids)-1])
	}
	list := strings.ReplaceAll(strings.Trim(fmt.Sprint(xids), "[]"), " ", ", ")
	if len(xids) == 1 {
		return "transaction " + list
	}
	return "transactions " + list
}

// Abridge joins the first items of a list.
func Abridge(items []string) string {
	const listed = 10
	if len(items) > listed {
		return fmt.Sprintf("%s, and %d more", strings.Join(items[:listed], ", "), len(items)-listed)
	}
	return strings.Join(items, ", ")
}

// CountRows returns "1 row", "2 rows" and so on.
func CountRows(n int64) string {
	if n == 1 {
		return "1 row"
	}
	return fmt.Sprint(n, " rows")
}
