package restore

import (
	"errors"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"everpage/cmd/internal/hint"
	"everpage/pageapi/datadir"
)

// owner is whom a restore by root belongs to, and the directory that says so.
type owner struct {
	*datadir.Owner
	as string
}

// ownerOf is whom root's restore belongs to: the owner of the directory, or of the nearest one above it that exists. It names nobody where nothing
// is to be handed over, as for everybody but root.
func ownerOf(dir string) (owner, error) {
	if os.Geteuid() != 0 {
		return owner{}, nil
	}
	for {
		info, err := os.Stat(dir)
		if errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
			dir = filepath.Dir(dir)
			continue
		}
		if err != nil {
			return owner{}, err
		}
		st, ok := info.Sys().(*syscall.Stat_t)
		if !ok || st.Uid == 0 {
			return owner{}, nil
		}
		return owner{&datadir.Owner{UID: int(st.Uid), GID: int(st.Gid)}, dir}, nil
	}
}

// ownerNote tells root who can start the server.
func ownerNote(t *datadir.Tree, dir string, o owner) []string {
	switch {
	case os.Geteuid() != 0:
		return nil
	case o.Owner != nil:
		name := accountName(o.UID)
		if o.as != "" {
			name += ", the owner of " + o.as
		}
		return []string{"all files belong to " + name + "; start the server as that user"}
	}
	return []string{"all files belong to root, but PostgreSQL does not run as root; start the server as postgres after running: " + chownCommand(t, dir)}
}

// belongsToRoot reports whether root restores, and has found nobody to hand the files to.
func belongsToRoot(o owner) bool { return os.Geteuid() == 0 && o.Owner == nil }

// accountName returns the name of an account, or else its number.
func accountName(uid int) string {
	id := strconv.Itoa(uid)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return id
}

// chownCommand gives a directory, and those that it links to, to postgres.
func chownCommand(t *datadir.Tree, dir string) string {
	paths := []string{hint.Quote(dir)}
	for _, e := range t.Entries() {
		if e.Mode.Type() == fs.ModeSymlink {
			paths = append(paths, hint.Quote(e.Link))
		}
	}
	return "chown -R postgres: " + strings.Join(paths, " ")
}
