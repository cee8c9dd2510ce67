//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/deploy/pgtest"
)

// The other releases that come with pg_dump. They cover every version of its archive format.
func TestRescueDefinitionsOnOtherMajors(t *testing.T) {
	for _, config := range []pgtest.Config{{Major: 14}, {Major: 16}, {Major: 17, Release: "17.10"}, {Major: 18, Release: "18.4"}} {
		t.Run(fmt.Sprint(config.Major), func(t *testing.T) {
			t.Parallel()
			testRescueDefinitions(t, config)
		})
	}
}
