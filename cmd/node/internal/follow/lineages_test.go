package follow

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// reserve reserves a timeline for a copy of the first lineage. begin is 0 unless the WAL before it is gone.
func (w *world) reserve(fork, begin pg.LSN) pg.TimelineID {
	w.t.Helper()
	tli, err := cluster.ProposeFor[pg.TimelineID](w.t.Context(), w.cluster, &command.ReserveTimeline{Branch: branch, Fork: fork, Begin: begin})
	if err != nil {
		w.t.Fatal(err)
	}
	return tli
}

// A failover takes the timeline ID of a copy that has not started yet. The copy is rejected, because the spool's files
// of that timeline hold the other lineage's WAL.
func TestTimelineNumberUsedTwice(t *testing.T) {
	t.Parallel()
	w := follow(t)
	w.reads(branch, w.grow(w.wal, 50_000))
	early, first, tli := w.wal.Clone(), w.primary.history, w.reserve(w.wal.End(), 0)
	w.reads(branch, w.grow(w.wal, 50_000))
	next := w.primary.promote()
	w.primary.disconnect()
	w.reads(branch+1, w.grow(next, 50_000))

	w.primary.do(func() { w.primary.leave(first, tli, early) })
	w.grow(early, 200_000)
	w.eventually("the copy is refused", says(StateStopped, "already used"))
	if s := w.cluster.State(); s.Main != branch+1 {
		t.Errorf("main is lineage %d, want %d", s.Main, branch+1)
	}
}

// A server that counts history files arrives at main's timeline, whatever other numbers were given out.
func TestHistoryFilesLeadToMain(t *testing.T) {
	t.Parallel()
	w := follow(t)
	w.reads(branch, w.grow(w.wal, 50_000))
	first := w.primary.history
	unused, lower, higher := w.reserve(w.wal.End(), 0), w.reserve(w.wal.End(), 0), w.reserve(w.wal.End(), 0)
	for i, tli := range []pg.TimelineID{higher, lower} {
		copied := w.wal.Clone()
		w.primary.do(func() { w.primary.leave(first, tli, copied) })
		w.reads(branch+1+uint32(i), w.grow(copied, 30_000))
	}
	files := w.f.Files
	if got, err := files.History(0, unused); err != nil || !wal.IsUnusedHistory(got) {
		t.Errorf("the unused timeline has history %q, error %v; want a placeholder", got, err)
	}
	if got, err := files.History(0, lower); err != nil || wal.IsUnusedHistory(got) {
		t.Errorf("main's timeline has history %q, error %v", got, err)
	}
	if got, err := files.History(0, higher); !errors.Is(err, ErrNoWAL) && !errors.Is(err, ErrNotStreaming) {
		t.Errorf("the abandoned timeline has history %q, error %v; want none", got, err)
	}
	if _, err := files.History(branch+1, higher); err != nil {
		t.Errorf("the abandoned timeline, by its branch: %v", err)
	}
}

// A node whose copying was interrupted has only the oldest lineages, perhaps without the history at the next fork.
func TestExpiredAncestorIsNotForked(t *testing.T) {
	store, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1, Shards: 4})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	writer, err := store.Writer(1)
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	if err := writer.Commit(chunk.Progress{Start: 100, Consistent: 100, Readable: 900, Resume: 900}); err != nil {
		t.Fatal(err)
	}
	if err := store.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := store.SetHorizon(1, 500, nil); err != nil {
		t.Fatal(err)
	}
	for fork, want := range map[pg.LSN]bool{500: true, 499: false} {
		line := make([]target, 2)
		line[0].Branch = 1
		line[1].Branch = 2
		line[1].Fork = fork
		if _, ok := localOrigin(store, line); ok != want {
			t.Errorf("a fork at %d is made locally: %t", fork, ok)
		}
	}
}
