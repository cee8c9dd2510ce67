package e2e

import (
	"fmt"
	"testing"
)

// This is the only primary with --disk in make test.
func TestSmallPrimaryEvictsAndMoves(t *testing.T) {
	t.Parallel()
	const changed = "update wide set version = 1 where id % 100 = 1"
	const countRight = "select count(*) from wide where filler = repeat(md5(id::text), 24) and version = (id % 100 = 1)::int"
	all := fmt.Sprint(overflowPages)
	s := newSmallSuccession(t, everpage)
	s.overflow(wideTable("wide", overflowPages, 10))

	noError(t, s.primary.Restart(t.Context())) // which empties the shared buffers
	dropCachesBelow(s.primary.DataDir())
	s.primary.MustSQL(t, "postgres", changed)
	want(t, s.primary.URI("postgres"), countRight, all)
	s.wantHealthyMount(s.primary)

	s.primary.MustSQL(t, "postgres", createLogicalSlot("changes"), "insert into log values (1)", "alter system set work_mem = '7MB'")
	wantText(t, s.move("second"), "configuration, statistics, 1 replication slot")
	want(t, s.primary.URI("postgres"), "select data from pg_logical_slot_get_changes('changes', null, null) where data like 'table public%'", decodedInsert+"1")
	want(t, s.primary.URI("postgres"), "show work_mem", "7MB")
	want(t, s.primary.URI("postgres"), countRight, all)
	awaitLease(t, s.node, s.dir("first"), "the predecessor's pages are released", isReleased)
}
