//go:build long

package conversion_test

import (
	"strconv"
	"testing"

	"everpage/deploy/postgres"
)

// The versions of pg_attribute that a command writes differ between releases.
func TestConversionsOnEachMajor(t *testing.T) {
	for major := postgres.Oldest; major <= postgres.Newest; major++ {
		t.Run(strconv.Itoa(major), func(t *testing.T) { checkMigrations(t, major) })
	}
}
