package survey

import (
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func named(names string) (hs Holders) {
	for name := range strings.FieldsSeq(names) {
		hs = append(hs, Holder{ID: name, Name: name, Alive: true})
	}
	return hs
}

func wantNames(t *testing.T, what string, hs Holders, want string) {
	t.Helper()
	if got := strings.Join(hs.Names(), " "); got != want {
		t.Errorf("%s: %q, want %q", what, got, want)
	}
}

func TestPositions(t *testing.T) {
	for name, c := range map[string]struct {
		Positions
		end, durable, next pg.LSN
	}{
		"streaming":    {Positions{Spooled: 500, Readable: 400, Stored: 300}, 500, 500, 500},
		"spool closed": {Positions{Readable: 400, Stored: 300}, 400, 300, 400},
		"just copied":  {Positions{Spooled: 450, Readable: 500, Stored: 500}, 500, 500, 450},
	} {
		if c.End() != c.end || c.Durable() != c.durable || c.Next() != c.next {
			t.Errorf("%s: End is %d, Durable %d and Next %d", name, c.End(), c.Durable(), c.Next())
		}
	}
}

func TestReports(t *testing.T) {
	type lineages = []*pb.BranchProgress
	hs := named("silent moved joining unopened streaming copied").With(Reports{
		"moved":     {Id: "another", Branches: lineages{{Branch: 2, SpoolDurable: 999}}},
		"joining":   {Id: "joining", WalGap: true, MayRestoreWal: true},
		"unopened":  {Id: "unopened", FollowState: "connecting", Branches: lineages{{Branch: 2, Readable: 300, UnopenedWal: true}}},
		"streaming": {Id: "streaming", Branches: lineages{{Branch: 1, SpoolDurable: 900}, {Branch: 2, SpoolDurable: 500, Readable: 400}}},
		"copied":    {Id: "copied", FollowState: "connecting", Branches: lineages{{Branch: 2, Readable: 600, Stored: 600}}},
	}, 2)
	wantNames(t, "uncertain", hs.Uncertain(), "silent moved unopened")
	wantNames(t, "starting", hs.In(Starting), "copied")
	wantNames(t, "newest", Holders{hs.Newest()}, "copied")
	wantNames(t, "durable at all", hs.DurableUpTo(0), "unopened streaming copied")
	wantNames(t, "durable", hs.DurableUpTo(500), "streaming copied")
	wantNames(t, "readable", hs.ReadableUpTo(500), "copied")
	wantNames(t, "with a command", hs.Where(func(h Holder) bool { return h.MayRestore }), "joining")
	wantNames(t, "order of copying", hs.CopyOrder(), "copied streaming unopened silent moved joining")
	if got := hs.Obtainable(); got != 500 {
		t.Errorf("WAL is obtainable up to %d", got)
	}
	if hs.AnyInGap(0, 1000) {
		t.Error("the gap of a node without the lineage counts")
	}
}
