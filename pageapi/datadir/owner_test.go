package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/wal/pg"
)

// someone is an account that isn't ours, with a directory of its own in which root restores.
func someone(t *testing.T) (o *Owner, home string) {
	if os.Geteuid() != 0 {
		t.Skip("only root can write for others")
	}
	o, home = &Owner{65534, 65534}, filepath.Join(t.TempDir(), "home")
	if err := errors.Join(os.Mkdir(home, 0o700), os.Chown(home, o.UID, o.GID)); err != nil {
		t.Fatal(err)
	}
	return o, home
}

func uidOf(t *testing.T, path string) int {
	t.Helper()
	info, err := os.Lstat(path)
	if err != nil {
		t.Fatal(err)
	}
	return int(info.Sys().(*syscall.Stat_t).Uid)
}

func TestOwnerCanNotLeadRootElsewhere(t *testing.T) {
	o, home := someone(t)
	roots := filepath.Join(t.TempDir(), "roots")
	if err := os.Mkdir(roots, 0o755); err != nil {
		t.Fatal(err)
	}
	s := newFake(17)
	s.add(100, pg.MainFork, 3)
	s.add(200, pg.MainFork, 300)
	s.add(300, pg.MainFork, 400) // made when the first ones are written
	dir := filepath.Join(home, "copy")
	swapped := false
	s.reads = func() { // while the first file is written its folder becomes a link
		if !swapped {
			swapped = true
			if err := errors.Join(os.Rename(dir+"/base/5", home+"/away"), os.Symlink(roots, dir+"/base/5")); err != nil {
				t.Error(err)
			}
		}
	}
	err := Write(t.Context(), plan(t, s, s.options()), dir, WriteOptions{Workers: 1, Owner: o})
	if !errors.Is(err, fs.ErrPermission) || !swapped {
		t.Errorf("a folder became a link: %v", err)
	}
	s.reads = nil
	// The directory itself may be a link from the start.
	link := filepath.Join(home, "link")
	if err := os.Symlink(roots, link); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{link, filepath.Join(link, "below")} {
		if err := Write(t.Context(), plan(t, s, s.options()), dir, WriteOptions{Owner: o}); err == nil {
			t.Errorf("%s, which leads to root's directory, was written to", dir)
		}
	}
	if list, err := os.ReadDir(roots); err != nil || len(list) != 0 || uidOf(t, roots) != 0 {
		t.Errorf("root's directory belongs to user %d and has %v, %v", uidOf(t, roots), list, err)
	}
}

func TestOwnerGetsPlacesThatRootMakes(t *testing.T) {
	o, home := someone(t)
	top := t.TempDir()
	s := newFake(15)
	s.cluster.Tablespaces = []Tablespace{{Oid: 5000, Location: "/source/one"}, {Oid: 5001, Location: "/source/two"}}
	options := s.options()
	given, linked := filepath.Join(top, "given"), filepath.Join(top, "linked")
	if err := errors.Join(os.Mkdir(given, 0o755), os.Symlink("given", linked)); err != nil {
		t.Fatal(err)
	}
	options.TablespaceTarget = TablespacesBeside(home, map[string]string{"/source/two": filepath.Join(linked, "a", "b")})
	if err := Write(t.Context(), plan(t, s, options), home, WriteOptions{Owner: o}); err != nil {
		t.Fatal(err)
	}
	for _, place := range []string{home, home + ".tablespaces", filepath.Join(given, "a")} {
		err := filepath.WalkDir(place, func(path string, _ fs.DirEntry, err error) error {
			if err == nil && uidOf(t, path) != o.UID {
				t.Errorf("%s belongs to user %d", path, uidOf(t, path))
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	}
	if uidOf(t, given) != 0 {
		t.Error("a directory above was given away")
	}
	open := filepath.Join(top, "open")
	if err := errors.Join(os.Mkdir(open, 0o755), os.Chown(open, 1, 1)); err != nil {
		t.Fatal(err)
	}
	if err := Write(t.Context(), plan(t, s, s.options()), filepath.Join(open, "x"), WriteOptions{Owner: o}); err == nil || !strings.Contains(err.Error(), "create ") {
		t.Errorf("root wrote where a third user may change the way: %v", err)
	}
}
