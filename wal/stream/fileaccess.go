package stream

// This file asks what a role may read, and reads the server's files. Each question is asked once, since a server that
// audits its statements logs them all, every minute. Nothing is tried without its privilege, since every server logs an error.

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"path"
	"strings"
)

// filePrivileges is what a role may learn about the server's configuration.
type filePrivileges struct {
	allSettings   bool // pg_read_all_settings
	fileSettings  bool // pg_file_settings
	hbaRules      bool // pg_hba_file_rules
	identMappings bool // pg_ident_file_mappings
	readFiles     bool
	statFiles     bool
	listFiles     bool
	anyPath       bool // pg_read_server_files
	plpgsql       bool
}

func askFilePrivileges(ctx context.Context, c *Conn) (filePrivileges, error) {
	inherits, identMappings := "usage", mayReadView("pg_ident_file_mappings", "pg_ident_file_mappings()")
	if c.major < 15 { // it lacks that view, and lets a member read files even with NOINHERIT
		inherits, identMappings = "member", "false"
	}
	var may filePrivileges
	questions := []struct {
		answer    *bool
		condition string
	}{
		{&may.allSettings, "pg_has_role('pg_read_all_settings', 'usage')"},
		{&may.fileSettings, mayReadView("pg_file_settings", "pg_show_all_file_settings()")},
		{&may.hbaRules, mayReadView("pg_hba_file_rules", "pg_hba_file_rules()")},
		{&may.identMappings, identMappings},
		{&may.readFiles, mayExecute("pg_read_binary_file(text,bigint,bigint,boolean)")},
		{&may.statFiles, mayExecute("pg_stat_file(text,boolean)")},
		{&may.listFiles, mayExecute("pg_ls_dir(text)")},
		{&may.anyPath, "pg_has_role('pg_read_server_files', " + quoteLiteral(inherits) + ")"},
		{&may.plpgsql, "EXISTS (SELECT FROM pg_language WHERE lanname = 'plpgsql' AND has_language_privilege(oid, 'usage'))"},
	}
	var conditions []string
	for _, q := range questions {
		conditions = append(conditions, q.condition)
	}
	row, err := c.row(ctx, "SELECT "+strings.Join(conditions, ", "), len(questions))
	if err != nil {
		return filePrivileges{}, err
	}
	for i, q := range questions {
		*q.answer = string(row[i]) == "t"
	}
	return may, nil
}

// mayReadView returns the condition under which the role can read a view of a function.
func mayReadView(view, function string) string {
	return "has_table_privilege(" + quoteLiteral(view) + ", 'select') AND " + mayExecute(function)
}

func mayExecute(function string) string {
	return "has_function_privilege(" + quoteLiteral(function) + ", 'execute')"
}

// errNotPermitted takes the place of a query that the server would refuse.
var errNotPermitted = errors.New("the role lacks a privilege")

// isDenial reports whether an error concerns one query, and leaves the connection usable.
func isDenial(err error) bool { return errors.Is(err, errNotPermitted) || sqlState(err) != "" }

// mayAccess reports whether the server's file functions accept an absolute path from the role. Without
// pg_read_server_files, they are confined to the data directory and the log directory.
func (r *fileReader) mayAccess(absolute string) bool {
	within := func(dir string) bool {
		return path.IsAbs(dir) && strings.HasPrefix(path.Clean(absolute)+"/", path.Clean(dir)+"/")
	}
	return r.may.anyPath || within(r.data) || within(r.logs)
}

// fetchedFile is a file of the server.
type fetchedFile struct {
	exists  bool
	content []byte // longer than maxConfFile if it is incomplete
	changed bool   // since the server loaded its configuration; the time of a change has whole seconds
}

// fetch reads a file, whose name is absolute or relative to the data directory.
func (r *fileReader) fetch(ctx context.Context, name string) (fetchedFile, error) {
	absolute := name
	if !path.IsAbs(name) {
		absolute = path.Join(r.data, name)
	}
	if f, ok := r.fetched[absolute]; ok {
		return f, nil
	}
	if !r.mayAccess(absolute) {
		return fetchedFile{}, errNotPermitted
	}
	changed := "false"
	if r.may.statFiles {
		changed = fmt.Sprintf("(pg_stat_file(%s, true)).modification > pg_conf_load_time()", quoteLiteral(name))
	}
	query := fmt.Sprintf("SELECT encode(pg_read_binary_file(%s, 0, %d, true), 'hex'), %s", quoteLiteral(name), maxConfFile+1, changed)
	rows, err := r.c.rows(ctx, query)
	if err != nil {
		return fetchedFile{}, err
	}
	if len(rows) != 1 || len(rows[0]) != 2 {
		return fetchedFile{}, errors.New("the server did not return the contents of " + name)
	}
	content, err := hex.DecodeString(string(rows[0][0]))
	if err != nil {
		return fetchedFile{}, fmt.Errorf("%s: %w", name, err)
	}
	f := fetchedFile{exists: rows[0][0] != nil, content: content, changed: string(rows[0][1]) == "t"}
	r.fetched[absolute] = f
	return f, nil
}
