package follow

import (
	"fmt"
	"strings"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
	"everpage/wal"
)

func TestReadOnlyNodeNamesWALThatItCannotReach(t *testing.T) {
	t.Parallel()
	w := follow(t)
	end := w.grow(w.wal, 50_000)
	w.reads(branch, end)
	options := w.wal.Options()
	current := options.SegmentSize.Number(end)
	for _, c := range []struct {
		archived wal.Segment
		want     string
	}{
		{wal.Segment{Timeline: 1, Number: current - 1}, "<nil>"},
		{wal.Segment{Timeline: 1, Number: current + 2}, "after a gap"},
		{wal.Segment{Timeline: 2, Number: current}, "timeline 2"},
	} {
		objects := storetest.NewMemory()
		name := fmt.Sprintf("wal/%d/%08X/%s", options.SystemID, c.archived.Timeline, c.archived.Name(options.SegmentSize))
		if err := objects.Put(t.Context(), name, store.Bytes([]byte("only listed"))); err != nil {
			t.Fatal(err)
		}
		drill := &Follower{env: w.f.env, spools: w.f.spools, Archiver: w.f.Archiver}
		drill.opt = &Options{Objects: objects, ReadOnly: true}
		got := fmt.Sprint(drill.ClusterReplay(t.Context(), branch).ArchiveErr)
		if !strings.Contains(got, c.want) {
			t.Errorf("with %s: the error is %q, want %q", name, got, c.want)
		}
	}
}
