package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"everpage/deploy/test/nodetest"
)

// TestImageLayer_Slow: a table whose pages change again and again gets an image layer. A node that has only the object store answers the primary's pages through it, also
// those that were cut off and written again since.
func TestImageLayer_Slow(t *testing.T) {
	t.Parallel()
	objects := t.TempDir()
	start := func(args ...string) *nodetest.Node {
		return nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: append(args, "--store", "file://"+objects)})
	}
	s, n := newPrimary(t, map[string]string{"autovacuum": "off"}), start()
	s.MustSQL(t, "postgres", "create table t with (fillfactor = 80) as select i, sha512(i::text::bytea) from generate_series(1, 40000) i")
	attach(t, n, s)
	n.Must(t, "backup", "now") // a base layer without history tells exactly how large an image layer will be
	change := func(statements ...string) {
		s.MustSQL(t, "postgres", statements...)
		caughtUp(t, n, s)
		n.Must(t, "backup", "now")
	}
	for range 13 { // an image layer must be small beside the deltas
		change("checkpoint", "update t set i = i where i % 50 = 0")
	}
	change("delete from t where i > 38000", "vacuum t", "insert into t select i from generate_series(1, 2000) i")
	manifests, err := filepath.Glob(filepath.Join(objects, "manifests", "*", "*"))
	if !slices.ContainsFunc(manifests, func(name string) bool {
		b, _ := os.ReadFile(name)
		return bytes.Contains(b, []byte(`"Image":`))
	}) {
		t.Fatalf("none of %d manifests has an image layer (%v)", len(manifests), err)
	}
	n.Must(t, "verify")
	n.Kill9()
	n = start("--recover", "--restore-rate", "1")
	caughtUp(t, n, s)
	compareStopped(t, n, s)
}
