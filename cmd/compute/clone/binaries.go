package clone

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// FindServer finds the programs of a major's server: in the directory that was named, where packages put them, or on PATH.
func FindServer(ctx context.Context, major pg.Major, named string) (string, error) {
	if named != "" {
		found, err := serverMajor(ctx, named)
		if err == nil && found != major {
			err = fmt.Errorf("%s has PostgreSQL %d, but the data requires %d: a data directory works with only one major version", named, found, major)
		}
		return named, err
	}
	// Packages of Debian and Ubuntu, of Red Hat and SUSE have the major in the name: nobody needs to be asked.
	for _, dir := range []string{fmt.Sprintf("/usr/lib/postgresql/%d/bin", major), fmt.Sprintf("/usr/pgsql-%d/bin", major)} {
		if _, err := os.Stat(filepath.Join(dir, "postgres")); err == nil {
			return dir, nil
		}
	}
	places := []string{"/usr/local/pgsql/bin", "/usr/bin"}
	if path, err := exec.LookPath("postgres"); err == nil {
		if path, err = filepath.EvalSymlinks(path); err == nil {
			places = append(places, filepath.Dir(path))
		}
	}
	for _, dir := range places {
		if found, err := serverMajor(ctx, dir); err == nil && found == major {
			return dir, nil
		}
	}
	return "", fmt.Errorf("PostgreSQL %d is not installed on this machine: install it (Debian and Ubuntu: postgresql-%d; Red Hat: postgresql%d-server), or specify the directory of its executables with --pg-bin", major, major, major)
}

// NewestServer finds the programs of the newest supported server, or checks those in the directory that was named.
func NewestServer(ctx context.Context, named string) (string, error) {
	for _, major := range slices.Backward(pg.Majors()) {
		if dir, err := FindServer(ctx, major, named); err == nil {
			return dir, nil
		}
	}
	if named != "" {
		return "", fmt.Errorf("%s has no server of PostgreSQL %s", named, pg.MajorRange())
	}
	return "", fmt.Errorf("PostgreSQL %s is not installed on this machine: install it, or specify the directory of its executables with --pg-bin", pg.MajorRange())
}

// serverMajor asks the server of a directory.
func serverMajor(ctx context.Context, dir string) (pg.Major, error) {
	path := filepath.Join(dir, "postgres")
	if _, err := os.Stat(path); err != nil {
		return 0, fmt.Errorf("%s has no PostgreSQL server: %w", dir, err)
	}
	out, err := exec.CommandContext(ctx, path, "--version").Output()
	if err != nil {
		return 0, fmt.Errorf("%s --version: %w", path, err)
	}
	var major pg.Major
	if _, err := fmt.Sscanf(string(out), "postgres (PostgreSQL) %d", &major); err != nil {
		return 0, fmt.Errorf("unexpected output of %s --version: %q", path, out)
	}
	return major, nil
}

// libraryDir is where a server's libraries are ($libdir): the one beside its programs that has PL/pgSQL.
func libraryDir(bin string) (string, error) {
	bin, err := filepath.EvalSymlinks(bin)
	if err != nil {
		return "", err
	}
	root := filepath.Dir(bin)
	for _, dir := range []string{"lib", "lib/postgresql", "lib64", "lib64/pgsql", "lib64/postgresql"} {
		if _, err := os.Stat(filepath.Join(root, dir, "plpgsql.so")); err == nil {
			return filepath.Join(root, dir), nil
		}
	}
	return "", fmt.Errorf("could not find the library directory of the server in %s", bin)
}

// MissingLibraryError says that a library is not on this machine without which a database may give other answers, or none.
type MissingLibraryError struct {
	Library   string
	Databases []string // in which an extension of that name is installed
	Major     pg.Major
}

func (e *MissingLibraryError) Error() string {
	return fmt.Sprintf("library %s is missing on this machine, but its extension is installed in %s: install its package (Debian: postgresql-%d-%s, or postgresql-contrib), or omit it with --without %s",
		e.Library, strings.Join(e.Databases, ", "), e.Major, strings.ReplaceAll(strings.TrimPrefix(e.Library, "pg_"), "_", "-"), e.Library)
}

// preload picks the libraries that the source preloads and this machine has. Those without an installed extension are left out without a word, since only they
// themselves could tell what they are for.
func preload(list, bin string, without []string, installed func(library string) ([]string, error), major pg.Major) (have []string, err error) {
	var errs []error
	for name := range strings.SplitSeq(list, ",") {
		name = strings.Trim(strings.TrimSpace(name), `"`)
		base := strings.TrimSuffix(filepath.Base(name), ".so")
		if name == "" || slices.Contains(without, base) {
			continue
		}
		dir, err := libraryDir(bin)
		if err != nil {
			return nil, err
		}
		if _, err := os.Stat(filepath.Join(dir, base+".so")); err == nil {
			have = append(have, base)
			continue
		}
		databases, err := installed(base)
		if err != nil {
			return nil, err
		}
		if len(databases) > 0 {
			errs = append(errs, &MissingLibraryError{base, databases, major})
		}
	}
	return have, errors.Join(errs...)
}
