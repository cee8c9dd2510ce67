package stream

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// expandedHBA records the server's pg_hba.conf with its includes and @files expanded, wherever they are. If one of the
// files has changed since the server loaded them, the previous version stays.
func (r *fileReader) expandedHBA(ctx context.Context, hbaFile string) error {
	files := &serverHBA{ctx: ctx, r: r}
	lines, err := pg.ReadHBA(files, hbaFile, r.c.major)
	if files.failed != nil {
		return files.failed
	}
	r.hba, files.invalid = files, err == nil && (len(lines) == 0 || slices.ContainsFunc(lines, files.invalidLine))
	name, inside := r.below(hbaFile)
	previous, known := r.known[pg.ExpandedHBA]
	switch {
	case err != nil || files.changed && known:
		r.out.Partly = r.out.Partly || err != nil
		if known {
			r.out.Files[pg.ExpandedHBA] = previous
		}
	case files.asked > 1 || inside && name != hbaConf:
		var text []byte
		for _, line := range lines {
			text = fmt.Appendln(text, withoutAuthOptions(line))
		}
		r.out.Files[pg.ExpandedHBA] = append([]byte("# The rules of "+hbaConf+" with all references expanded, for everpage sql.\n"), text...)
	case known:
		r.out.Files[pg.ExpandedHBA] = nil
	}
	return nil
}

// withoutAuthOptions drops the options of authentication methods, which may contain secrets. Only clientcert matters to
// whoever cannot run the method.
func withoutAuthOptions(line pg.HBALine) pg.HBALine {
	const firstOption = 4 // local DATABASE USER METHOD
	for i := firstOption; i < len(line.Fields); i++ {
		if strings.Contains(line.Fields[i][0].Text, "=") {
			options := slices.Concat(line.Fields[i:]...)
			line.Fields = line.Fields[:i:i]
			for _, option := range options {
				if strings.HasPrefix(option.Text, "clientcert=") {
					line.Fields = append(line.Fields, []pg.HBAToken{option})
				}
			}
			break
		}
	}
	return line
}

// serverHBA implements pg.HBAFiles over an SQL connection.
type serverHBA struct {
	ctx     context.Context
	r       *fileReader
	asked   int   // files and directories
	changed bool  // one was modified after the server loaded its configuration
	failed  error // of the connection

	inside  []string // the files in the data directory, relative to it
	absent  []string // the files that do not exist
	invalid bool     // the server is certain to reject the files
}

func (s *serverHBA) query(sql string) ([][][]byte, error) {
	rows, err := s.r.c.rows(s.ctx, sql)
	s.noteFailure(err)
	return rows, err
}

// noteFailure records an error, unless it is the server's refusal.
func (s *serverHBA) noteFailure(err error) {
	if err != nil && !isDenial(err) {
		s.failed = err
	}
}

func (s *serverHBA) ReadFile(name string) ([]byte, error) {
	s.asked++
	if relative, ok := s.r.below(name); ok {
		s.inside = append(s.inside, relative)
	}
	f, err := s.r.fetch(s.ctx, name)
	switch {
	case err != nil:
		s.noteFailure(err)
		return nil, err
	case len(f.content) > maxConfFile:
		return nil, errors.New("the file is too large")
	case !f.exists:
		s.absent = append(s.absent, name)
		return nil, fs.ErrNotExist
	}
	s.changed = s.changed || f.changed
	return f.content, nil
}

func (s *serverHBA) List(dir string) (names []string, err error) {
	s.asked++
	if !s.r.may.listFiles || !s.r.mayAccess(dir) {
		return nil, errNotPermitted
	}
	rows, err := s.query(fmt.Sprintf("SELECT pg_ls_dir(%s)", quoteLiteral(dir)))
	for _, row := range rows {
		names = append(names, path.Base(string(row[0])))
	}
	return names, err
}
