package relation

import (
	"strings"
	"testing"

	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

func TestPrintedNamesAreReadBack(t *testing.T) {
	for _, part := range []string{"orders", "User", "Order Items", "my-shop", "2024", "Café", "it's"} {
		want := pgcatalog.RelName{Database: part, Schema: "public", Relation: part}
		printed := want.String()
		for _, text := range []string{printed, " " + printed + "\r", strings.ReplaceAll(printed, `"`, ""), strings.Replace(printed, `"`, "", 2)} {
			if got, err := ParseName(text, part); err != nil || got.literal != want {
				t.Errorf("%q is %+v, error: %v", text, got, err)
			}
		}
	}
	for _, text := range []string{"", "a..b", "a.", "a.b.c.d", `"a`, `a"b"`, `""`, "base/5/1", "other.public.t", "14:00:00.5+01"} {
		if got, err := ParseName(text, "shop"); pageapi.CodeOf(err) != pageapi.Invalid {
			t.Errorf("%q is %+v, error: %v", text, got, err)
		}
	}
}

func TestPrintedFilesAreReadBack(t *testing.T) {
	for _, fork := range []pg.ForkNumber{pg.MainFork, pg.FSMFork, pg.VMFork, pg.InitFork} {
		want := pg.RelFork{Spc: 1663, DB: 5, Rel: 16384, Fork: fork}
		if got, err := Parse(want.String(), pg.MainFork, ""); err != nil || got.File != want {
			t.Errorf("%s is %s, error: %v", want, got.File, err)
		}
	}
	for _, text := range []string{"base/5/16384_vm", "base/5/16384.1", "base/5/16384_vm_fsm"} {
		if got, err := Parse(text, pg.FSMFork, ""); err == nil {
			t.Errorf("%s with --fork fsm is %s", text, got.File)
		}
	}
}
