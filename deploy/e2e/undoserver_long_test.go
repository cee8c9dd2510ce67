//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/wal/pg"
)

func TestUndoServersInEachSituation(t *testing.T) {
	for major := pg.MajorFirst; major <= pg.MajorLast; major++ {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testUndoServers(t, int(major)) })
	}
}
