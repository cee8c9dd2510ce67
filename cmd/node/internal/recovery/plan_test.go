package recovery

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"log/slog"
	"strings"
	"testing"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/deploy/test/storetest"
)

// sealed is a root as the object store has it.
func sealed(t *testing.T, r backup.Root) string {
	r.Format, r.Epoch, r.Counter, r.Cluster, r.Shards = backup.PointsRoot, 1, 1, "main", 1
	b, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%s\n%08x\n", b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}

func TestReadPlan(t *testing.T) {
	const root = "root/0000000000000001-0000000000000001"
	const layer = "layers/1/00000001-0123456789abcdef0123456789abcdef-0123456789ab"
	complete := func(branch uint32) string {
		manifests := []backup.ManifestRoot{{Shard: 0}, {Shard: placement.Metadata}}
		return sealed(t, backup.Root{
			SystemID: 1, Lines: []backup.BranchRecord{{Branch: branch}}, Branches: []backup.BranchRoot{{Branch: branch, Manifests: manifests}},
		})
	}
	listing := func(sources ...backup.SourceRecord) string {
		return sealed(t, backup.Root{Sources: sources, NextBranch: 5})
	}
	a, b, oldA := backup.SourceRecord{Name: "a", ID: "1"}, backup.SourceRecord{Name: "b", ID: "2"}, backup.SourceRecord{Name: "a", ID: "0", Purging: true}
	type objects map[string]string
	for _, c := range []struct {
		what    string
		objects objects
		skip    []string
		want    string // the sources and the next branch, or a part of the error
	}{
		{"only the default source", objects{root: complete(1)}, nil, "next 2"},
		{"an empty store", objects{}, nil, "has no backup"},
		{"only the default source, importing", objects{root: sealed(t, backup.Root{SystemID: 1})}, nil, "has not been uploaded"},
		{"everything was removed", objects{root: listing(oldA), oldA.Dir() + layer: ""}, nil, "has no backup"},
		{"no default source", objects{root: listing(a, b), a.Dir() + root: complete(2), b.Dir() + root: complete(1)}, nil, "a.1 b.2 next 5"},
		{"one has written nothing yet", objects{root: listing(a, b), a.Dir() + root: complete(2)}, nil, "a.1 b.2 next 5"},
		{"the list lags", objects{root: listing(a), a.Dir() + root: complete(2), b.Dir() + root: complete(7)}, nil, "a.1 b.2 next 8"},
		{"there is no list", objects{a.Dir() + root: complete(2)}, nil, "a.1 next 3"},
		{"a deletion is under way", objects{root: listing(oldA, b), oldA.Dir() + layer: "", b.Dir() + root: complete(2)}, nil, "a.0 b.2 next 5"},
		{"a name was given again", objects{root: listing(oldA), a.Dir() + root: complete(2)}, nil, "a.1 next 5"},
		{"a name has two backups", objects{root: listing(a), a.Dir() + root: complete(2), oldA.Dir() + root: complete(1)}, nil, "--recover-skip a.0"},
		{"strangers", objects{root: complete(1), "sources/notes": "", "sources/A.z/" + root: "", b.Dir() + "probe/x": ""}, nil, "next 2"},
		{"a root is damaged", objects{root: listing(a, b), a.Dir() + root: "x", b.Dir() + root: complete(1)}, nil, "--recover-skip a.1"},
		{"it is skipped", objects{root: listing(a, b), a.Dir() + root: "x", b.Dir() + root: complete(1)}, []string{"a"}, "b.2 next 5"},
		{"the roots are lost", objects{root: listing(a), a.Dir() + layer: ""}, nil, "has layers, but no root"},
		{"those of the default source are", objects{layer: "", a.Dir() + root: complete(2)}, nil, "has layers, but no root"},
		{"the default source is skipped", objects{root: complete(1)}, []string{"default"}, "cannot be skipped"},
	} {
		s := storetest.NewMemory()
		for name, body := range c.objects {
			if err := s.Put(t.Context(), name, store.Bytes([]byte(body))); err != nil {
				t.Fatal(err)
			}
		}
		p, err := readPlan(t.Context(), s, c.skip, slog.New(slog.DiscardHandler))
		if err != nil {
			if !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: %v, want %s", c.what, err, c.want)
			}
			continue
		}
		got := ""
		for _, source := range p.sources[1:] {
			got += source.Key() + " "
		}
		if got += fmt.Sprint("next ", p.nextBranch); got != c.want || p.Cluster != "main" || p.Shards != 1 {
			t.Errorf("%s: %s of %+v, want %s", c.what, got, p, c.want)
		}
	}
}
