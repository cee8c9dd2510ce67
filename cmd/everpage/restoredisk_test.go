package main

import (
	"strings"
	"testing"

	"everpage/cmd/compute/restore"
)

func TestRemountPrintsNoTotalWithALimit(t *testing.T) {
	for limit, want := range map[int64]string{0: "for 147 MB of 147 MB\n", 96 << 20: "for 147 MB; its limit"} {
		var out strings.Builder
		err := printMounted(&out, &restore.Mounted{State: restore.Dependent, Total: 147 << 20, Limit: limit})
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("got %q, %v; want %q", out.String(), err, want)
		}
	}
}
