package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
)

// shell runs a script in which $1 is the directory, and $2 its parent.
func (s *restoreMountScene) shell(script string) {
	s.Helper()
	cmd := exec.CommandContext(s.Context(), "bash", "-euo", "pipefail", "-c", script, "bash", s.dir, filepath.Dir(s.dir))
	if out, err := cmd.CombinedOutput(); err != nil {
		s.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// A small standby's pages stay remote, so it is the hardest case for stock tools.
func TestStockToolsOnAMount_Slow(t *testing.T) {
	t.Parallel()
	s := restoreMountSetUp(t)
	create := s.command("--standby", "--mount", "--primary", s.primary.ConnString("postgres"), "--disk", "192MB")
	s.node.Must(t, create...)
	standby := s.start()
	noError(t, standby.Stop(t.Context(), pgtest.Fast))

	s.shell(`cp -a "$1" "$2/copy"; touch "$2/copy/pg_wal/own"; test ! -e "$1/pg_wal/own"`)
	s.shell(`mkdir "$2/tar"; tar -C "$1" -cSf - . | tar -C "$2/tar" -xf -; diff -r "$1" "$2/tar"`)
	s.shell(`mv "$1/pg_wal" "$2/wal"; ln -s "$2/wal" "$1/pg_wal"`)
	noError(t, standby.StartAgain(t.Context()))
	s.primary.MustSQL(t, "postgres", "delete from t where i < 100")
	awaitReplay(t, standby, s.primary)
	want(t, standby.URI("postgres"), restoreMountDigest, s.digest(s.primary))
	noError(t, standby.Stop(t.Context(), pgtest.Fast))

	// After pg_upgrade, another server uses only the tablespace.
	tablespaces, _ := filepath.Glob(s.dir + ".tablespaces/*")
	file, err := os.Create(tablespaces[0] + "/other")
	noError(t, err)
	defer file.Close()
	refused(t, s.node, 1, []string{"uses it or its tablespaces"}, s.command("--unmount", "--force")...)
	noError(t, file.Sync())
	noError(t, file.Close())

	refused(t, s.node, 1, []string{"mounted restore already"}, s.command()...)
	s.shell(`rm -r "$1"/*`)
	refused(t, s.node, 1, []string{"its tablespace in"}, create...)
	refused(t, s.node, 1, []string{"was emptied"}, s.command("--unmount")...)
	s.expect("dependent", "--remount")
	s.shell(`rm -r "$1".tablespaces/*/*`)
	s.node.Must(t, create...)
	standby = s.start()
	awaitReplay(t, standby, s.primary)
	want(t, standby.URI("postgres"), restoreMountDigest, s.digest(s.primary))
}
