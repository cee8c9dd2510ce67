package follow

import (
	"hash/crc32"
	"strings"
	"testing"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/command"
	"everpage/deploy/test/storetest"
)

// The final check covers branches, because the other node that had them a moment ago may be stranded too.
func TestDiscardKeepsTheOnlyCopyOfABranch(t *testing.T) {
	t.Parallel()
	w := follow(t)
	const number = branch + 1
	fork := w.grow(w.wal, 50_000)
	w.reads(branch, fork)
	end := fork + 800
	w.propose(&command.PutNamedBranch{NamedBranch: command.NamedBranch{
		Name: "dev", Number: number, Parent: branch, Fork: fork, Timeline: 1, End: end, Released: fork,
	}})
	if err := chunk.ForkUnsharded(w.store, branch, number, fork); err != nil {
		t.Fatal(err)
	}
	writer, err := w.store.Writer(number)
	if err != nil {
		t.Fatal(err)
	}
	p, _ := w.store.Progress(number)
	p.Readable, p.Resume = end, end
	err = writer.Commit(p)
	writer.Close()
	if err != nil {
		t.Fatal(err)
	}

	objects := storetest.NewMemory()
	// A single node never discards anything, so only the reason differs.
	check := func(when, reason string) {
		t.Helper()
		err := w.f.stranded(branch, fork, newStoredCopy(objects)).Discard(t.Context(), w.store)
		if err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s: got %v, want a refusal that names %s", when, err, reason)
		}
	}
	check("while its WAL is kept", "shard 0")
	w.propose(&command.ReleaseWAL{Branch: number, LSN: end})
	check("without its WAL", `branch "dev"`)
	pages := []byte("pages")
	layer := command.BranchLayer{Object: "layer", Length: int64(len(pages)), CRC: crc32.Checksum(pages, crc32.MakeTable(crc32.Castagnoli)), Hi: end}
	w.propose(&command.SetBranchBackup{Branch: number, Layers: []command.BranchLayer{layer}})
	check("with only the record of an upload", `branch "dev"`)
	if err := objects.Put(t.Context(), layer.Object, store.Bytes(pages)); err != nil {
		t.Fatal(err)
	}
	check("after its upload", "shard 0")
}
