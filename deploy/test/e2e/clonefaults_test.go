package e2e

import (
	"path/filepath"
	"testing"

	"everpage/deploy/test/clonetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
)

// A clone loses nothing when the power goes, or when all of its processes and the node are killed at once. The long run makes many more faults.
func TestCloneLosesNothing(t *testing.T) {
	t.Parallel()
	res, err := clonetest.Run(t.Context(), clonetest.Options{
		Binary: everpage, Major: pgtest.DefaultMajor, Dir: filepath.Join(t.TempDir(), "run"), Seed: randtest.Seed(t), Faults: 3, Note: t.Logf,
	})
	noError(t, err)
	t.Logf("%+v", *res)
}
