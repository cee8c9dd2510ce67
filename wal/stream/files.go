package stream

import (
	"bytes"
	"context"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"everpage/wal/pg"
)

// ServerFiles are a server's configuration files that are visible to a role.
type ServerFiles struct {
	Loaded pg.Timestamp // when the server last loaded them
	// Files is keyed by path relative to the data directory; external files have their default names. A nil value marks
	// a deleted file.
	Files  map[string][]byte
	Partly bool // only settings are known, or not all files

	RejectedHBA bool // pg_hba.conf is invalid and so not in force; Files omits it
}

const (
	mainConf  = "postgresql.conf"
	autoConf  = "postgresql.auto.conf"
	hbaConf   = "pg_hba.conf"
	identConf = "pg_ident.conf"
)

// ownPlace are settings that say where a server's files are. A copy has them elsewhere.
var ownPlace = []string{"data_directory", "config_file", "hba_file", "ident_file", "hosts_file"}

// maxConfFile is how much is read of a file.
const maxConfFile = 1 << 20

// ReadFiles reads the configuration files over an SQL connection, and redacts passwords. known holds the previously
// known files, which are needed to derive the contents if the role may not read files. checkHBA, if not nil, checks the
// lines of pg_hba.conf if the role cannot ask the server whether they are valid.
func ReadFiles(ctx context.Context, c *Conn, known map[string][]byte, checkHBA func(pg.HBALine, pg.Major) error) (ServerFiles, error) {
	r := fileReader{c: c, known: known, checkHBA: checkHBA, out: ServerFiles{Files: map[string][]byte{}}, fetched: map[string]fetchedFile{}}
	// Paths and values are bytes: in this encoding the server sends them as they are. ALTER DATABASE SET role must not
	// take away the privileges of the role that logged in.
	if _, err := c.rows(ctx, "SET client_encoding = 'SQL_ASCII'; SET role = none"); err != nil {
		return r.out, err
	}
	err := r.all(ctx)
	if err != nil {
		return r.out, fmt.Errorf("%s: configuration files: %w", c.where, serverError(err))
	}
	for p, b := range r.out.Files {
		r.out.Files[p] = WithoutSecrets(b)
	}
	return r.out, nil
}

type fileReader struct {
	c      *Conn
	known  map[string][]byte
	out    ServerFiles
	report pg.Report
	data   string // the server's data directory
	logs   string // its log_directory

	may     filePrivileges
	fetched map[string]fetchedFile // by absolute path

	hba      *serverHBA
	checkHBA func(pg.HBALine, pg.Major) error
}

func (r *fileReader) all(ctx context.Context) (err error) {
	if r.may, err = askFilePrivileges(ctx, r.c); err != nil {
		return err
	}
	settings, err := r.settingsInForce(ctx)
	if err != nil {
		return err
	}
	r.report = settings.report()
	if r.may.allSettings && r.may.readFiles {
		err = r.files(ctx, settings)
	} else {
		r.settingsOnly(settings)
	}
	if err != nil {
		return err
	}
	r.out.Files[pg.ReportFile] = r.report.Format()
	r.out.Loaded, err = FilesLoaded(ctx, r.c) // asked last: what was read can't have been in force for longer
	return err
}

// FilesLoaded returns the time at which the server last loaded its configuration files. The effective configuration
// changes only at such times.
func FilesLoaded(ctx context.Context, c *Conn) (pg.Timestamp, error) {
	row, err := c.row(ctx, "SELECT (extract(epoch FROM pg_conf_load_time() - '2000-01-01 00:00:00+00') * 1000000)::bigint", 1)
	if err != nil {
		return 0, err
	}
	loaded, err := strconv.ParseInt(string(row[0]), 10, 64)
	return pg.Timestamp(loaded), err
}

// files reads the files themselves.
func (r *fileReader) files(ctx context.Context, settings *serverSettings) error {
	r.data = settings.rows["data_directory"].value
	r.logs = settings.rows["log_directory"].value
	mainFile := settings.rows["config_file"].value
	places := map[string]string{hbaConf: settings.rows["hba_file"].value, identConf: settings.rows["ident_file"].value}
	if err := r.expandedHBA(ctx, places[hbaConf]); err != nil {
		return err
	}
	list := []string{autoConf}
	for p := range r.known {
		if path.Ext(p) == ".conf" && p != pg.ReportFile { // keys and certificates stay those of the base backup
			list = append(list, p)
		}
	}
	for _, s := range settings.inForce {
		if p, inside := r.below(s.Origin); inside {
			list = append(list, p)
		}
	}
	included, err := r.accessFiles(ctx)
	if err != nil {
		return err
	}
	list = append(list, included...)
	if p, _ := r.below(mainFile); p == mainConf {
		list = append(list, p)
	} else { // as Debian has it
		lines := settings.lines(func(s pg.ReportedSetting) bool {
			p, _ := r.below(s.Origin)
			return p != autoConf
		})
		r.out.Files[mainConf] = fmt.Appendf(nil, "# What %q and the files that it includes set.\n%s", mainFile, lines)
	}
	for _, name := range []string{hbaConf, identConf} {
		if p, _ := r.below(places[name]); p != name {
			list = slices.DeleteFunc(list, func(p string) bool { return p == name }) // the server does not use that one
			if err := r.read(ctx, places[name], name); err != nil {
				return err
			}
		}
	}
	slices.Sort(list)
	for _, p := range slices.Compact(list) {
		if k, err := pg.Classify(p); err != nil || k.Kind != pg.FileConfig {
			continue // no copy gets it; the report has its settings
		}
		if _, done := r.out.Files[p]; !done {
			if err := r.read(ctx, p, p); err != nil {
				return err
			}
		}
	}
	return r.dropRejectedHBA(ctx)
}

// accessFiles returns the files in the data directory that have access rules or user name maps, as far as the role may
// ask. Before PostgreSQL 16, these files include no others.
func (r *fileReader) accessFiles(ctx context.Context) (list []string, _ error) {
	if r.c.major < 16 {
		return nil, nil
	}
	var views []string
	if r.may.hbaRules {
		views = append(views, "pg_hba_file_rules")
	}
	if r.may.identMappings {
		views = append(views, "pg_ident_file_mappings")
	}
	for _, view := range views {
		rows, err := r.c.rows(ctx, "SELECT DISTINCT file_name FROM "+view)
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			if p, inside := r.below(string(row[0])); inside {
				list = append(list, p)
			}
		}
	}
	return list, nil
}

// below is a path as seen from the data directory, where it lies in there.
func (r *fileReader) below(p string) (string, bool) {
	rel, ok := strings.CutPrefix(path.Clean(p), strings.TrimSuffix(path.Clean(r.data), "/")+"/")
	return rel, ok && filepath.IsLocal(rel)
}

// read captures one file. One that the role cannot read stays as it is known, and so does one that was changed since the
// server loaded its configuration: that change is not in force yet.
func (r *fileReader) read(ctx context.Context, from, name string) error {
	f, err := r.fetch(ctx, from)
	previous, known := r.known[name]
	switch {
	case err != nil && !isDenial(err):
		return err
	case err != nil:
		r.out.Partly = true
	case f.changed:
		r.report.Unloaded = append(r.report.Unloaded, name)
		if known {
			r.out.Files[name] = previous
		}
	case !f.exists:
		if known {
			r.out.Files[name] = nil
		}
	case len(f.content) > maxConfFile:
		r.out.Partly = true
	default:
		r.out.Files[name] = append([]byte{}, f.content...)
	}
	return nil
}

// settingsOnly ends postgresql.auto.conf with what any role may know: the settings that come from files, and the defaults
// of those that came from there once.
func (r *fileReader) settingsOnly(settings *serverSettings) {
	r.out.Partly = true
	lines := settings.lines(func(pg.ReportedSetting) bool { return true })
	for _, name := range r.knownNames() {
		if s, ok := settings.rows[name]; ok && s.source == "default" && !slices.Contains(ownPlace, name) {
			lines += pg.SettingLine(name, s.value)
		}
	}
	before, _, _ := bytes.Cut(r.known[autoConf], []byte(pg.ReportedSection))
	if len(before) > 0 && before[len(before)-1] != '\n' {
		before = append(slices.Clip(before), '\n')
	}
	r.out.Files[autoConf] = slices.Concat(before, []byte(pg.ReportedSection+lines))
}
