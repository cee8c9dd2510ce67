package stream

// This file asks what a role may read, and reads the server's files. Each question is asked once, since a server that
// audits its statements logs them all, every minute.

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"path"
)

// filePrivileges is what a role may learn about the server's configuration.
type filePrivileges struct {
	allSettings  bool // pg_read_all_settings
	fileSettings bool // pg_file_settings
	readFiles    bool
	statFiles    bool
}

func askFilePrivileges(ctx context.Context, c *Conn) (filePrivileges, error) {
	row, err := c.row(ctx, `SELECT pg_has_role('pg_read_all_settings', 'usage'),
		has_table_privilege('pg_file_settings', 'select') AND has_function_privilege('pg_show_all_file_settings()', 'execute'),
		has_function_privilege('pg_read_binary_file(text,bigint,bigint,boolean)', 'execute'),
		has_function_privilege('pg_stat_file(text,boolean)', 'execute')`, 4)
	if err != nil {
		return filePrivileges{}, err
	}
	granted := func(column int) bool { return string(row[column]) == "t" }
	return filePrivileges{allSettings: granted(0), fileSettings: granted(1), readFiles: granted(2), statFiles: granted(3)}, nil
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
