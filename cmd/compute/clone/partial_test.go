package clone

import "testing"

func TestSetOf(t *testing.T) {
	p := &partialCopy{dir: "/my_clones/a.b/data"}
	for file, want := range map[string]string{
		"base/5/16384":                            "base/5/16384",
		"base/5/16384.12":                         "base/5/16384",
		"./base/5/16384_init":                     "base/5/16384",
		"/my_clones/a.b/data/base/5/16384_vm.1":   "base/5/16384",
		"pg_tblspc/7/PG_15_202209061/5/16384_fsm": "pg_tblspc/7/PG_15_202209061/5/16384",
		"base/5/t3_16384":                         "base/5/t3",
		"pg_xact/000A":                            "pg_xact/000A",
	} {
		if got := setOf(p.relative(file)); got != want {
			t.Errorf("%s belongs to %s, want %s", file, got, want)
		}
	}
}
