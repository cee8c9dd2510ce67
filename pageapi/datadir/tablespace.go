package datadir

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// CheckMapping returns an error that lists the tablespace locations if mapping names an unknown one.
func CheckMapping(mapping map[string]string, spaces []Tablespace) error {
	var have []string
	for _, t := range spaces {
		if t.Location != "" {
			have = append(have, pg.Text(filepath.Clean(t.Location)))
		}
	}
	slices.Sort(have)
	for from := range mapping {
		switch {
		case slices.Contains(have, pg.Text(from)):
		case len(have) == 0:
			return fmt.Errorf("tablespace mapping: no tablespace is in %s: there are none at the target", from)
		default:
			return fmt.Errorf("tablespace mapping: OLD must be a location that the history has recorded, even if the tablespace has moved since: not %s, but %s", from, strings.Join(have, " or "))
		}
	}
	return nil
}

// TablespacesBeside returns a function that places a tablespace at its mapped location, or else in dir.tablespaces/OID.
// The source's location is used only if mapping names it as the target.
func TablespacesBeside(dir string, mapping map[string]string) func(Tablespace) (string, error) {
	return func(t Tablespace) (string, error) {
		target := filepath.Join(filepath.Clean(dir)+".tablespaces", fmt.Sprint(t.Oid))
		to, mapped := mapping[filepath.Clean(t.Location)]
		if mapped {
			target = to
		}
		target, err := filepath.Abs(target)
		if err != nil {
			return "", err
		}
		if source := filepath.Clean(t.Location); target == source && !mapped || strings.HasPrefix(target, source+"/") {
			return "", fmt.Errorf("tablespace %d would be written to %s, which belongs to the source: map it elsewhere, or to %s itself once that is empty", t.Oid, target, source)
		}
		return target, nil
	}
}

// ParseTablespaceMapping reads OLD=NEW, both absolute paths; an equals sign in a path is written \=, as in
// pg_basebackup.
func ParseTablespaceMapping(s string) (from, to string, err error) {
	var parts [2]strings.Builder
	n := 0
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '\\' && i+1 < len(s) && s[i+1] == '=':
			i++
			parts[n].WriteByte('=')
		case s[i] == '=' && n == 0:
			n = 1
		case s[i] == '=':
			return "", "", fmt.Errorf("tablespace mapping %q has several equals signs: escape those in paths as \\=", s)
		default:
			parts[n].WriteByte(s[i])
		}
	}
	from, to = parts[0].String(), parts[1].String()
	if !filepath.IsAbs(from) || !filepath.IsAbs(to) {
		return "", "", fmt.Errorf("invalid tablespace mapping %q: use OLD=NEW with two absolute paths", s)
	}
	return filepath.Clean(from), filepath.Clean(to), nil
}

// Tablespaces returns the targets of the links in pg_tblspc.
func (t *Tree) Tablespaces() map[pg.Oid]string {
	locations := map[pg.Oid]string{}
	for _, e := range t.entries {
		var oid pg.Oid
		if _, err := fmt.Sscanf(e.Path, "pg_tblspc/%d", &oid); err == nil && e.Link != "" {
			locations[oid] = e.Link
		}
	}
	return locations
}
