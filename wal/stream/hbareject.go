package stream

import (
	"context"
	"slices"

	"everpage/wal/pg"
)

// unknownRules stands in for the rules of a server that has rejected every version of pg_hba.conf that was seen. It is
// itself invalid, so it admits no client.
const unknownRules = "rejected_by_the_primary\n"

// dropRejectedHBA keeps the known version of pg_hba.conf and of the files that it refers to if the server rejects the
// current one. The server then keeps its previous rules, too (load_hba).
// Without access to pg_hba_file_rules only this package's own check applies, which misses errors in regular expressions
// and in the options of methods such as ldap.
func (r *fileReader) dropRejectedHBA(ctx context.Context) error {
	r.out.RejectedHBA = r.hba.invalid
	if r.may.hbaRules {
		// A line can have an error and still be loaded, such as hostssl on a server without TLS.
		row, err := r.c.row(ctx, "SELECT coalesce(bool_or(type IS NULL), true) FROM pg_hba_file_rules", 1)
		switch {
		case err == nil:
			r.out.RejectedHBA = string(row[0]) == "t"
		case !isDenial(err):
			return err
		}
	}
	if !r.out.RejectedHBA {
		return nil
	}
	for _, name := range append(r.hba.inside, hbaConf, pg.ExpandedHBA) {
		delete(r.out.Files, name)
	}
	// Without an earlier report the known file is that of the base backup, which may be the rejected one.
	if r.known[pg.ReportFile] == nil || (r.known[hbaConf] == nil && r.known[pg.ExpandedHBA] == nil) {
		r.out.Files[pg.ExpandedHBA] = []byte(unknownRules)
	}
	return nil
}

// invalidLine reports whether the server is certain to reject a line.
func (s *serverHBA) invalidLine(line pg.HBALine) bool {
	complete := true
	for _, token := range slices.Concat(line.Fields...) {
		if line.Missing || token.Missing {
			if complete = false; slices.Contains(s.absent, token.Text) {
				return true
			}
		}
	}
	return complete && s.r.checkHBA != nil && s.r.checkHBA(line, s.r.c.major) != nil
}
