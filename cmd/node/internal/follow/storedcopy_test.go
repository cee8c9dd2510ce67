package follow

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"testing"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/deploy/test/storetest"
)

func TestStoredCopyIsRead(t *testing.T) {
	ctx, objects := t.Context(), storetest.NewMemory()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	sum := func(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)) }
	pages := []byte("pages")
	layer := backup.Layer{Object: "layer", Length: int64(len(pages)), CRC: sum(pages), Hi: 10}
	manifest, err := json.Marshal(backup.Manifest{Format: 1, Hi: layer.Hi, Layers: []backup.Layer{layer}})
	must(err)
	manifest = fmt.Appendf(manifest, "\n%08x\n", sum(manifest))
	ref := backup.Ref{Object: "manifest", Length: int64(len(manifest))}
	branch := &command.NamedBranch{Backup: []command.BranchLayer{{Object: layer.Object, Length: layer.Length, CRC: layer.CRC, Hi: layer.Hi}}}
	must(objects.Put(ctx, ref.Object, store.Bytes(manifest)))
	must(objects.Put(ctx, layer.Object, store.Bytes(pages)))

	expect := func(stored *storedCopy, want error) {
		t.Helper()
		for _, err := range []error{stored.checkShard(ctx, ref.String(), layer.Hi), stored.checkBranch(ctx, branch, layer.Hi)} {
			if !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
	}
	watching := newStoredCopy(objects)
	expect(watching, nil)
	expect(newStoredCopy(nil), errNotUploaded)
	objects.Flip(layer.Object, 0)
	expect(newStoredCopy(objects), store.ErrCorrupt)
	must(objects.Delete(ctx, layer.Object))
	expect(watching, store.ErrNotExist)
}
