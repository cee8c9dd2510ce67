package replace

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var serverFiles = []string{"PG_VERSION", "base/1", "global/pg_control"}

// fill writes the files of a data directory, each with a text.
func fill(t *testing.T, dir, text string) {
	t.Helper()
	for _, name := range serverFiles {
		path := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, []byte(text), 0o600))
	}
}

func wantFilled(t *testing.T, dir, text string) {
	t.Helper()
	for _, name := range serverFiles {
		got, err := os.ReadFile(filepath.Join(dir, name))
		if string(got) != text {
			t.Errorf("%s of %s has %q, want %q: %v", name, dir, got, text, err)
		}
	}
}

func replaceWith(t *testing.T, dir, text string) (kept string) {
	t.Helper()
	d, err := Open(dir, nil)
	must(t, err)
	d.stamp = text
	fill(t, d.Staging(), text)
	kept, err = d.Commit()
	must(t, err)
	must(t, d.Close())
	wantFilled(t, dir, text)
	return kept
}

func TestEachReplacementKeepsWhatWasThere(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	if kept := replaceWith(t, dir, "first"); kept != "" {
		t.Errorf("%s was kept of an absent directory", kept)
	}
	first := replaceWith(t, dir, "second")
	must(t, os.WriteFile(dir+".kept-third", nil, 0o600)) // like a parent on another file system, this fails the rename
	second := replaceWith(t, dir, "third")
	third := replaceWith(t, dir, "fourth")
	if filepath.Dir(first) != filepath.Dir(dir) || filepath.Dir(second) != dir {
		t.Errorf("the contents are kept in %s and %s", first, second)
	}
	wantFilled(t, first, "first")
	wantFilled(t, second, "second")
	wantFilled(t, third, "third")
}

func TestFailureChangesNothingButBarsInitdb(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	fail := func() []os.DirEntry {
		d, err := Open(dir, nil)
		must(t, err)
		if _, err := Open(dir, nil); err == nil || !strings.Contains(err.Error(), "another restore") {
			t.Errorf("a concurrent restore: %v", err)
		}
		fill(t, d.Staging(), "incomplete")
		must(t, d.Close())
		entries, err := os.ReadDir(dir)
		must(t, err)
		return entries
	}
	if left := fail(); len(left) != 1 || left[0].Name() != workName {
		t.Errorf("an absent directory now has %v", left)
	}
	fill(t, dir, "old")
	if left := fail(); len(left) != len(serverFiles) {
		t.Errorf("a data directory now has %v", left)
	}
	wantFilled(t, dir, "old")
}

func TestKilledReplacementIsRolledBack(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	fill(t, dir, "old")
	killed, err := Open(dir, nil)
	must(t, err)
	fill(t, killed.Staging(), "killed")
	must(t, os.Mkdir(killed.old(), 0o700))
	must(t, move([]string{"global", "base"}, dir, killed.old()))
	must(t, killed.lock.Close())

	wantFilled(t, replaceWith(t, dir, "new"), "old")
}

func TestOtherDirectoriesAreRefused(t *testing.T) {
	volume := t.TempDir()
	fill(t, filepath.Join(volume, "18", "docker"), "old")
	if _, err := Open(volume, nil); err == nil || !strings.Contains(err.Error(), "PGDATA") {
		t.Errorf("the parent of a data directory: %v", err)
	}
}

func TestOnlyARefusingSocketProvesAServerDead(t *testing.T) {
	dir := t.TempDir()
	fill(t, dir, "old")
	d, err := Open(dir, nil)
	must(t, err)
	fill(t, d.Staging(), "new")
	wantInUse := func(when string, isRunning bool) {
		t.Helper()
		_, err := d.Commit()
		inUse, ok := errors.AsType[*InUseError](err)
		if !ok || (inUse.Doubt == nil) != isRunning {
			t.Fatalf("%s: %v", when, err)
		}
		wantFilled(t, dir, "old")
	}

	sockets, err := os.MkdirTemp("", "socket") // a socket's path must be short
	must(t, err)
	defer os.RemoveAll(sockets)
	socket := filepath.Join(sockets, ".s.PGSQL.5432")
	identity := "1\n/data\n1700000000\n5432\n" + sockets + "\n"
	must(t, os.WriteFile(filepath.Join(dir, "postmaster.pid"), nil, 0o600))
	wantInUse("with an empty postmaster.pid", false)
	must(t, os.WriteFile(filepath.Join(dir, "postmaster.pid"), []byte(identity), 0o600))
	wantInUse("without the socket's directory", false)

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	must(t, err)
	must(t, os.WriteFile(socket+".lock", []byte(identity), 0o600))
	wantInUse("while the server listens", true)

	listener.SetUnlinkOnClose(false)
	must(t, listener.Close())
	must(t, os.WriteFile(socket+".lock", []byte(strings.Replace(identity, "1700000000", "1600000000", 1)), 0o600))
	wantInUse("with the socket of an earlier server", false)

	must(t, os.WriteFile(socket+".lock", []byte(identity), 0o600))
	kept, err := d.Commit()
	must(t, err)
	must(t, d.Close())
	wantFilled(t, kept, "old")
	wantFilled(t, dir, "new")
}
