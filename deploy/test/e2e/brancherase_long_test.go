//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/wal/pg"
)

func TestBranchesEraseMaskedValues(t *testing.T) {
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(int(major)), func(t *testing.T) { testErasure(t, int(major)) })
	}
}
