package stream

import (
	"bytes"
	"context"
	"encoding/hex"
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
// known files, which are needed to derive the contents if the role may not read files.
func ReadFiles(ctx context.Context, c *Conn, known map[string][]byte) (ServerFiles, error) {
	return ReadCheckedFiles(ctx, c, known, nil)
}

// ReadCheckedFiles is like ReadFiles with a check for the lines of pg_hba.conf, which is used if the role cannot ask
// the server whether they are valid.
func ReadCheckedFiles(ctx context.Context, c *Conn, known map[string][]byte, checkHBA func(pg.HBALine, pg.Major) error) (ServerFiles, error) {
	r := fileReader{c: c, known: known, checkHBA: checkHBA, out: ServerFiles{Files: map[string][]byte{}}}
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
	timed  bool   // the role may ask when a file was changed

	hba      *serverHBA
	checkHBA func(pg.HBALine, pg.Major) error
}

func (r *fileReader) all(ctx context.Context) error {
	settings, err := r.settingsInForce(ctx)
	if err != nil {
		return err
	}
	r.report = settings.report()
	row, err := r.c.row(ctx, `SELECT pg_has_role('pg_read_all_settings', 'usage') AND has_function_privilege('pg_read_binary_file(text,bigint,bigint,boolean)', 'execute'),
		has_function_privilege('pg_stat_file(text,boolean)', 'execute')`, 2)
	if err != nil {
		return err
	}
	r.timed = string(row[1]) == "t"
	if string(row[0]) == "t" {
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
	row, err := r.c.row(ctx, "SELECT current_setting('data_directory'), current_setting('config_file'), current_setting('hba_file'), current_setting('ident_file')", 4)
	if err != nil {
		return err
	}
	r.data = string(row[0])
	if err := r.expandedHBA(ctx, string(row[2])); err != nil {
		return err
	}
	list := []string{autoConf}
	for p := range r.known {
		if path.Ext(p) == ".conf" { // keys and certificates stay those of the base backup
			list = append(list, p)
		}
	}
	for _, s := range settings.inForce {
		if p, inside := r.below(s.Origin); inside {
			list = append(list, p)
		}
	}
	var queries []string
	if r.c.major >= 16 { // files that others include
		for _, f := range []string{"pg_hba_file_rules", "pg_ident_file_mappings"} {
			queries = append(queries, fmt.Sprintf("SELECT DISTINCT file_name FROM %s", f))
		}
	}
	for _, q := range queries {
		rows, err := r.c.rows(ctx, q)
		if sqlState(err) == codeInsufficient {
			continue
		}
		if err != nil {
			return err
		}
		for _, row := range rows {
			if p, inside := r.below(string(row[0])); inside {
				list = append(list, p)
			}
		}
	}
	if p, _ := r.below(string(row[1])); p == mainConf {
		list = append(list, p)
	} else { // as Debian has it
		lines := settings.lines(func(s pg.ReportedSetting) bool {
			p, _ := r.below(s.Origin)
			return p != autoConf
		})
		r.out.Files[mainConf] = fmt.Appendf(nil, "# What %q and the files that it includes set.\n%s", row[1], lines)
	}
	for i, name := range []string{hbaConf, identConf} {
		if p, _ := r.below(string(row[2+i])); p != name {
			list = slices.DeleteFunc(list, func(p string) bool { return p == name }) // the server does not use that one
			if err := r.read(ctx, string(row[2+i]), name); err != nil {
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

// below is a path as seen from the data directory, where it lies in there.
func (r *fileReader) below(p string) (string, bool) {
	rel, ok := strings.CutPrefix(path.Clean(p), strings.TrimSuffix(path.Clean(r.data), "/")+"/")
	return rel, ok && filepath.IsLocal(rel)
}

// read reads one file. One that the role can't have stays as it is known, and so does one that was changed since the server loaded its configuration: the change is not in
// force yet. The time of a change has whole seconds.
func (r *fileReader) read(ctx context.Context, from, name string) error {
	changed := "false"
	if r.timed {
		changed = fmt.Sprintf("coalesce((pg_stat_file(%s, true)).modification > pg_conf_load_time(), false)", quoteLiteral(from))
	}
	rows, err := r.c.rows(ctx, fmt.Sprintf("SELECT encode(pg_read_binary_file(%s, 0, %d, true), 'hex'), %s", quoteLiteral(from), maxConfFile+1, changed))
	if err != nil && sqlState(err) == "" {
		return err
	}
	if err != nil || len(rows) != 1 || len(rows[0]) != 2 {
		r.out.Partly = true
		return nil
	}
	if string(rows[0][1]) == "t" {
		r.report.Unloaded = append(r.report.Unloaded, name)
		if b, was := r.known[name]; was {
			r.out.Files[name] = b
		}
		return nil
	}
	if rows[0][0] == nil {
		if _, was := r.known[name]; was {
			r.out.Files[name] = nil
		}
		return nil
	}
	b, err := hex.DecodeString(string(rows[0][0]))
	if err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}
	if len(b) > maxConfFile {
		r.out.Partly = true
		return nil
	}
	r.out.Files[name] = append([]byte{}, b...)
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
