//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/wal/pg"
)

func TestCopiesOfEachMajor(t *testing.T) {
	for _, m := range pg.Majors() {
		major := int(m)
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Run("differences", func(t *testing.T) { checkDifferences(t, major, major%2 == 0) })
			t.Run("publisher", func(t *testing.T) { checkPublisherLeftAlone(t, major) })
			t.Run("locale", func(t *testing.T) { checkWithoutALocale(t, major) })
		})
	}
}
