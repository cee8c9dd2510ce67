package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// access is what the server may do with a path. Of several for one path, the greatest applies.
type access int

const (
	readable access = iota
	hidden
	writable
)

// place is one mount of the sandbox. Its paths have no symbolic links.
type place struct {
	from, to string
	access   access
}

// view is a Spec's paths as the sandbox gets them.
type view struct {
	places []place           // each before those below it
	links  map[string]string // that lead to them, with their targets
	// sockets is where the server sees Spec.Sockets.
	sockets string
}

// devices are those that every server has.
var devices = []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom"}

// Within tells whether a path is dir or lies below it.
func Within(path, dir string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}

// view resolves the paths.
func (s *Spec) view() (view, error) {
	v := view{links: map[string]string{}}
	var all []place
	links := map[string]string{} // the paths of the places that a link was followed for
	for a, paths := range [...][]string{readable: s.Read, hidden: s.Hide, writable: slices.Concat(s.Write, devices)} {
		for _, path := range paths {
			real, followed, err := resolve(path)
			switch {
			case err != nil && access(a) == writable && !errors.Is(err, fs.ErrNotExist):
				return v, err
			case err != nil:
				continue
			case real == "/":
				return v, fmt.Errorf("%s is the root directory, which cannot be allowed", path)
			}
			to := real
			if other, ok := s.Rename[path]; ok {
				to = other
			}
			if path == s.Sockets {
				v.sockets = to
			}
			all = append(all, place{real, to, access(a)})
			if access(a) != hidden {
				maps.Copy(v.links, followed)
				for link := range followed {
					links[link] = path
				}
			}
		}
	}
	// Otherwise the server could choose what it sees after its next start.
	for link, path := range links {
		if slices.ContainsFunc(all, func(p place) bool { return p.access == writable && Within(link, p.from) }) {
			return v, fmt.Errorf("%s is reached through the symbolic link %s, which the server can change", path, link)
		}
	}
	slices.SortFunc(all, func(a, b place) int { return cmp.Or(cmp.Compare(a.to, b.to), cmp.Compare(b.access, a.access)) })
	for _, p := range slices.CompactFunc(all, func(a, b place) bool { return a.to == b.to }) {
		around := hidden
		for _, outer := range v.places {
			if Within(p.to, outer.to) {
				around = outer.access
			}
		}
		if p.access != around || p.from != p.to {
			v.places = append(v.places, p)
		}
	}
	return v, nil
}

// resolve is filepath.EvalSymlinks that also returns the links it has followed, with their targets.
func resolve(path string) (real string, links map[string]string, err error) {
	const mostLinks = 40 // MAXSYMLINKS
	real, links = "/", map[string]string{}
	for rest, followed := strings.Split(path, "/"), 0; len(rest) > 0; {
		next := filepath.Join(real, rest[0])
		rest = rest[1:]
		info, err := os.Lstat(next)
		if err != nil {
			return "", nil, err
		}
		if info.Mode().Type() != fs.ModeSymlink {
			real = next
			continue
		}
		if followed++; followed > mostLinks {
			return "", nil, errors.New(path + ": too many levels of symbolic links")
		}
		if links[next], err = os.Readlink(next); err != nil {
			return "", nil, err
		}
		if filepath.IsAbs(links[next]) {
			real = "/"
		}
		rest = append(strings.Split(links[next], "/"), rest...)
	}
	return real, links, nil
}
