package datadir

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// access comments out the records of pg_hba.conf, pg_ident.conf or pg_hosts.conf, and of the files that these include,
// that name a missing file. No server starts with such a record. Those of pg_hosts.conf also name certificates.
func (r *confReader) access(p string, m pg.Major, certificates bool) {
	f := r.files[p]
	if f == nil || r.read[p] {
		return
	}
	r.read[p] = true
	var out strings.Builder
	for _, record := range pg.SplitHBA(string(f.Content)) {
		line := record.Text
		if why := r.unreachable(p, m, certificates, record.Fields); why != "" {
			r.notes = append(r.notes, fmt.Sprintf("%s: the line %q is commented out: %s", p, strings.TrimSpace(line), why))
			for part := range strings.Lines(line) {
				out.WriteString("# left out of this copy: " + part)
			}
			continue
		}
		out.WriteString(line)
	}
	f.Content = []byte(out.String())
}

// unreachable returns why a record cannot stay, or "" if it can. It also processes the files that the record includes.
func (r *confReader) unreachable(file string, m pg.Major, certificates bool, fields [][]pg.HBAToken) string {
	at := func(name string) string {
		if path.IsAbs(name) {
			return name
		}
		return path.Join(path.Dir(file), name)
	}
	missing := func(p string) bool {
		if path.IsAbs(p) {
			return !r.pathExists(p)
		}
		return r.files[p] == nil
	}
	if m >= 16 && len(fields) == 2 {
		directive := fields[0][0].Text
		p := at(fields[1][0].Text)
		switch directive {
		case "include", "include_if_exists":
			if directive == "include" && missing(p) {
				return "the file is not in the source's data directory"
			}
			r.access(p, m, certificates)
			return ""
		case "include_dir":
			if path.IsAbs(p) {
				if missing(p) {
					return "the directory does not exist"
				}
				return ""
			}
			names := r.confsIn(p)
			for _, n := range names {
				r.access(n, m, certificates)
			}
			if len(names) == 0 {
				return "the directory contains no file from the source's data directory"
			}
			return ""
		}
	}
	for _, t := range slices.Concat(fields...) {
		if name, ok := strings.CutPrefix(t.Text, "@"); ok && !t.Quoted && name != "" && missing(at(name)) {
			return "the file that it names is not in the source's data directory"
		}
	}
	if certificates && !hasCertificates(fields, missing) {
		return "a certificate or key that it names is not in the source's data directory"
	}
	return ""
}

// hasCertificates reports whether the files of a record of pg_hosts.conf exist. Its second to fourth fields name the
// certificate, the key and the CA, relative to the data directory.
func hasCertificates(fields [][]pg.HBAToken, missing func(string) bool) bool {
	for i := 1; i < min(len(fields), 4); i++ {
		for _, t := range fields[i] {
			if t.Text != "" && missing(path.Clean(t.Text)) {
				return false
			}
		}
	}
	return true
}
