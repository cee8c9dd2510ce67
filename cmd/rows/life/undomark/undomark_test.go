package undomark

import (
	"fmt"
	"strings"
	"testing"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// The messages are those of transactions 10, 11 and so on.
func TestUndoneBy(t *testing.T) {
	for messages, want := range map[string]string{
		"whole 3+2 later":                  "[10] true",
		"part 5,whole 4,part 5":            "[10 12] false",
		"whole 5,whole 10":                 "[] false",
		"whole 5,part 10":                  "[10] false",
		"whole 5,whole 10,whole 11":        "[10] true",
		",whole,all 5,whole 5+,whole 5+9":  "[] false",
		"whole 5+0,whole 4294967295+6,x 5": "[] false",
	} {
		var notable pageapi.Notable
		for i, content := range strings.Split(messages, ",") {
			notable.Transactions = append(notable.Transactions, pageapi.NotableTransaction{
				XID: pg.TransactionID(10 + i), End: pg.LSN(10 + i), Messages: []pageapi.Message{{Prefix: pageapi.UndoPrefix, Content: []byte(content)}},
			})
		}
		if got := fmt.Sprint(From(&notable).UndoneBy(5, 5)); got != want {
			t.Errorf("%s: got %s, want %s", messages, got, want)
		}
	}
}
