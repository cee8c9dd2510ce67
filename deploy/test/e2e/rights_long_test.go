//go:build long

package e2e

import (
	"fmt"
	"testing"
)

func TestRightsOfTodayOnOtherMajors(t *testing.T) {
	t.Parallel()
	for _, major := range []int{14, 16, 17, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { testRightsOfToday(t, major) })
	}
}
