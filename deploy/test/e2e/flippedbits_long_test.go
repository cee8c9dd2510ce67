//go:build long

package e2e

// This file flips single bits in an object store whose nodes and primary are gone, and salvages the latest state after
// each. Every page must equal that of the undamaged restore or be listed, unless the command fails and names the object.

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

var flippedBits = flag.Int("flipped-bits", 200, "how many bits TestSalvageOfFlippedBits flips, half of them in an encrypted store")

func TestSalvageOfFlippedBits(t *testing.T) {
	t.Parallel()
	t.Run("plain", func(t *testing.T) {
		t.Parallel()
		newFlipStore(t).run()
	})
	t.Run("encrypted", func(t *testing.T) {
		t.Parallel()
		keys := newKeyFile(t, everpage)
		newFlipStore(t, "--store-key-file", keys).run()
	})
}

// flipStore is the object store of the test.
type flipStore struct {
	t       *testing.T
	dir     string
	target  string              // of the restores
	keyArgs []string            // for every command that reads it
	objects map[string][]string // names by kind, in ascending order
}

// The kinds of objects are the directories at the top of the store, but for these.
const (
	baseLayerKind   = "base layers"
	laterLayerKind  = "later layers"
	branchLayerKind = "branch layers"
)

// newFlipStore backs up a small database with several layers, a branch, and WAL after the last layers.
func newFlipStore(t *testing.T, keyArgs ...string) *flipStore {
	f := &flipStore{t: t, dir: t.TempDir(), target: filepath.Join(t.TempDir(), "restored"), keyArgs: keyArgs, objects: map[string][]string{}}
	s := newSmallSegmentPrimary(t)
	s.MustSQL(t, "postgres", "update pg_database set datistemplate = false", "drop database template0", "drop database template1",
		randomTable("cold", 20000), randomTable("hot", 8000), "create index on cold (i)", "create index on hot (i)", "vacuum")
	n := newNode(t, append([]string{"--store", "file://" + f.dir, "--archive-every", "200ms", "--backup-every", "1h", "--shards", "2"}, keyArgs...)...)
	attach(t, n, s)
	n.Must(t, "backup", "now")
	base := objectFiles(t, filepath.Join(f.dir, "layers"))
	// Without a checkpoint in between, a page depends on several layers. WAL replaces only the last two.
	const update = "update hot set v = sha512(v) where random() < 0.05"
	for range 4 {
		s.MustSQL(t, "postgres", update)
		n.Must(t, "backup", "now")
	}
	d := newEndpoint(t, n, "--branch-idle", "1s")
	mustQuery(t, d.branch(n, "create", "dev"), update)
	waitBranch(t, n, "dev", "asleep")
	d.stop(syscall.SIGTERM)
	n.Must(t, "backup", "now")
	branch := fmt.Sprintf("layers/%d/", branchList(t, n)["dev"].Number)
	for _, sql := range []string{update, "select pg_switch_wal()", update, update} {
		s.MustSQL(t, "postgres", sql, "select txid_current()")
		archivedAll(t, n, s)
	}
	n.Kill9()
	s.Close()

	for _, path := range objectFiles(t, f.dir) {
		name := strings.TrimPrefix(path, f.dir+"/")
		kind, _, _ := strings.Cut(name, "/")
		switch {
		case f.size(name) == 0:
			continue
		case slices.Contains(base, path):
			kind = baseLayerKind
		case strings.HasPrefix(name, branch):
			kind = branchLayerKind
		case kind == "layers":
			kind = laterLayerKind
		}
		f.objects[kind] = append(f.objects[kind], name)
	}
	return f
}

func (f *flipStore) size(name string) int64 {
	info, err := os.Stat(filepath.Join(f.dir, name))
	noError(f.t, err)
	return info.Size()
}

// choose picks a byte. It prefers the objects that a restore needs, and their ends, where headers and indexes are.
func (f *flipStore) choose(rng *rand.Rand, kind string) (name string, offset int64) {
	names := f.objects[kind]
	name = names[rng.IntN(len(names))]
	switch {
	case strings.HasSuffix(kind, "layers") && rng.IntN(4) > 0: // by size
		var sum int64
		for _, other := range names {
			sum += f.size(other)
			if rng.Int64N(sum) < f.size(other) {
				name = other
			}
		}
	case rng.IntN(2) == 0:
		name = names[len(names)-1]
	}
	size := f.size(name)
	switch rng.IntN(6) {
	case 0:
		return name, rng.Int64N(min(size, 200))
	case 1:
		return name, size - 1 - rng.Int64N(min(size, 2000))
	}
	return name, rng.Int64N(size)
}

func (f *flipStore) run() {
	t, rng := f.t, randtest.New(f.t)
	undamaged := map[string]salvaged{}
	for _, of := range []string{"--source=default", "--branch=dev"} {
		r := f.salvage(of)
		if r.code != 0 || len(r.files) == 0 {
			t.Fatalf("the undamaged store: exit code %d\n%s", r.code, r.stderr)
		}
		undamaged[of] = r
	}
	kinds := slices.Sorted(maps.Keys(f.objects))
	kinds = append(kinds, slices.Repeat([]string{baseLayerKind, laterLayerKind}, 4)...)
	kinds = append(kinds, "wal", "wal", "manifests")
	tally := map[string]int{}
	for round := range *flippedBits / 2 {
		kind := kinds[round%len(kinds)]
		name, offset := f.choose(rng, kind)
		bit := uint8(rng.IntN(8))
		of := "--source=default"
		if kind == branchLayerKind || rng.IntN(4) == 0 {
			of = "--branch=dev"
		}
		flip(t, filepath.Join(f.dir, name), offset, bit)
		r := f.salvage(of)
		flip(t, filepath.Join(f.dir, name), offset, bit)
		outcome, err := r.judge(undamaged[of], name)
		what := fmt.Sprintf("%s, bit %d of byte %d of %d, %s", name, bit, offset, f.size(name), of)
		if err != nil {
			outcome = "WRONG"
			t.Errorf("%s: %v; exit code %d\n%s", what, err, r.code, r.stderr)
		} else {
			t.Logf("%s: %s, %d pages zeroed", what, outcome, r.Salvage.Pages)
		}
		tally[kind+": "+outcome]++
	}
	for _, key := range slices.Sorted(maps.Keys(tally)) {
		t.Logf("%3d %s", tally[key], key)
	}
}

// salvaged is the result of one restore.
type salvaged struct {
	LSN     pg.LSN          `json:"lsn"`
	Salvage datadir.Salvage `json:"salvage"`

	code   int
	stderr string
	files  map[string][]byte // nil unless the data directory has a control file, without which no server starts
}

func (f *flipStore) salvage(of string) (r salvaged) {
	defer os.RemoveAll(f.target)
	args := append([]string{"restore", f.target, "--from-store", "file://" + f.dir, "--salvage", "-o", "json", of}, f.keyArgs...)
	var stderr bytes.Buffer
	ctx, cancel := context.WithTimeout(f.t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, everpage, args...)
	cmd.Stderr = &stderr
	stdout, _ := cmd.Output() // the exit code tells
	r.code, r.stderr = cmd.ProcessState.ExitCode(), stderr.String()
	if _, err := os.Stat(filepath.Join(f.target, "global/pg_control")); err != nil {
		return r
	}
	if err := json.Unmarshal(stdout, &r); err != nil || r.LSN == 0 {
		f.t.Fatalf("a data directory without a report: %v\n%s%s", err, stdout, r.stderr)
	}
	r.files = map[string][]byte{}
	dir := os.DirFS(f.target)
	err := fs.WalkDir(dir, ".", func(path string, entry fs.DirEntry, err error) error {
		top, _, _ := strings.Cut(path, "/")
		hasPages := slices.Contains([]string{"base", "global", "pg_xact", "pg_multixact", "pg_commit_ts"}, top) && path != "global/pg_control"
		if err == nil && hasPages && !entry.IsDir() {
			r.files[path], err = fs.ReadFile(dir, path)
		}
		return err
	})
	noError(f.t, err)
	return r
}

// judge says which of the allowed outcomes a salvage has, given its damaged object.
func (r salvaged) judge(undamaged salvaged, object string) (outcome string, _ error) {
	if r.files == nil {
		if r.code <= 0 || strings.Contains(r.stderr, "goroutine ") || !strings.Contains(r.stderr, object) {
			return "", fmt.Errorf("neither a data directory nor an error that names %s", object)
		}
		return "fails and names the object", nil
	}
	if r.LSN != undamaged.LSN || len(r.files) != len(undamaged.files) {
		return "", fmt.Errorf("%d files at %s instead of %d at %s", len(r.files), r.LSN, len(undamaged.files), undamaged.LSN)
	}
	var zeroed []datadir.ForkBlocks
	for _, relation := range r.Salvage.Relations {
		if !strings.Contains(relation.Cause, object) {
			return "", fmt.Errorf("the cause for %s does not name the object: %s", relation.Path, relation.Cause)
		}
		zeroed = append(zeroed, relation.ForkBlocks)
	}
	for path, right := range undamaged.files {
		got, ok := r.files[path]
		if !ok || len(got) != len(right) {
			return "", fmt.Errorf("%s has %d bytes instead of %d", path, len(got), len(right))
		}
		for at := 0; at < len(right); at += pg.BlockSize {
			block := pg.BlockNumber(at / pg.BlockSize)
			page := right[at:min(at+pg.BlockSize, len(right))]
			if listsBlock(zeroed, path, block) {
				page = make([]byte, pg.BlockSize)
			}
			if !bytes.HasPrefix(got[at:], page) && !listsBlock(r.Salvage.Adjusted, path, block) {
				return "", fmt.Errorf("block %d of %s is wrong", block, path)
			}
		}
	}
	switch {
	case len(zeroed) == 0 && r.code == 0:
		return "all pages are right", nil
	case len(zeroed) > 0 && r.code == 1:
		return "right or listed pages", nil
	}
	return "", fmt.Errorf("the exit code does not fit %d listed relations", len(zeroed))
}

func listsBlock(list []datadir.ForkBlocks, path string, block pg.BlockNumber) bool {
	includes := func(r datadir.BlockRange) bool { return r.First <= block && block <= r.Last }
	return slices.ContainsFunc(list, func(f datadir.ForkBlocks) bool { return f.Path == path && slices.ContainsFunc(f.Blocks, includes) })
}
