package masking

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/hint"
	"everpage/wal/pg"
)

// A finding is a sign that the data is not masked as intended. It is named after its table or column, and refuses the result
// unless Options.Accepted has that name.

// Unmasked names the finding that the script has changed no table.
const Unmasked = "unmasked"

// finding is one that nobody has accepted.
type finding struct{ name, description string }

// maxRefusalBytes bounds the findings in an error, of which the cluster stores only the beginning.
const maxRefusalBytes = 3000

// find records a finding, unless it is accepted.
func (r *run) find(name, description string) {
	name = pg.Text(name)
	if !slices.Contains(r.Accepted, name) {
		r.findings = append(r.findings, finding{name, pg.Text(description)})
	}
}

// checkFindings fails if there are any. Of a long list it names the first, so that another attempt shows the next.
func (r *run) checkFindings(context.Context) error {
	if len(r.findings) == 0 {
		return nil
	}
	slices.SortFunc(r.findings, func(a, b finding) int { return strings.Compare(a.description, b.description) })
	var list, flags strings.Builder
	for i, f := range r.findings {
		if list.Len()+flags.Len() > maxRefusalBytes {
			fmt.Fprintf(&list, "\n  and %d more", len(r.findings)-i)
			break
		}
		list.WriteString("\n  " + f.description)
		flags.WriteString(" --accept " + hint.Quote(f.name))
	}
	return fmt.Errorf("%w:%s\nchange the script, or if the branch's users may read the data as it is, repeat the command and add%s", ErrRefused, &list, &flags)
}
