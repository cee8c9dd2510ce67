//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/wal/pg"
)

func TestRowHistoryOnEachMajor(t *testing.T) {
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(int(major)), func(t *testing.T) { checkRowHistory(t, int(major)) })
	}
}
