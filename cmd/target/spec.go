package target

import (
	"strconv"
	"strings"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Spec is a target as the user wrote it. The zero value is the latest state of main.
type Spec struct {
	LSN, Time, XID, Name string
	// Text is the target as one text, instead of the above. Its meaning depends on the restore points that exist.
	Text     *string
	Branch   string
	Before   bool
	Anywhere bool // if Branch is empty, the target may be on any lineage
	// Flag is the one with which the user could give an LSN instead. Empty means --lsn.
	Flag string

	// A span reports what the history has between its bounds, and so needs no state as of either.
	boundsSpan bool
}

// Text returns the Spec of a target that is written as one text.
func Text(text string) Spec { return Spec{Text: &text, Anywhere: true} }

// HasPoint reports whether s specifies more than a lineage.
func (s Spec) HasPoint() bool { return s.Text != nil || s.LSN+s.Time+s.XID+s.Name != "" }

// Parse checks s without asking the cluster. It ignores Text, and the result's Time only shows that there is one.
func (s Spec) Parse() (pageapi.Target, error) {
	var target pageapi.Target
	n := 0
	for _, value := range []string{s.LSN, s.Time, s.XID, s.Name} {
		if value != "" {
			n++
		}
	}
	if n > 1 {
		return target, invalid("specify at most one of --lsn, --time, --xid and --name")
	}
	if s.Before && n == 0 {
		return target, invalid("--before requires a target: --lsn, --time, --xid or --name")
	}
	branch, err := ParseBranch(s.Branch)
	if err != nil {
		return target, err
	}
	target = pageapi.Target{Branch: branch, Name: s.Name, Before: s.Before, Anywhere: s.Anywhere && s.Branch == "" && n > 0}
	switch {
	case s.LSN != "":
		if target.LSN, err = pg.ParseLSN(s.LSN); err != nil {
			return target, invalid("%w", err)
		}
		if target.LSN == 0 {
			return target, invalid("0/0 is not a valid LSN; omit --lsn to use the latest one")
		}
	case s.Time != "":
		if _, err := values.ParseTime(s.Time); err != nil {
			return target, invalidTime(s.Time, err)
		}
		target.Time = new(pg.Timestamp)
	case s.XID != "":
		x, err := strconv.ParseUint(strings.TrimPrefix(s.XID, "xid-"), 10, 32)
		if err != nil {
			return target, invalid("invalid --xid %q: use a 32-bit transaction ID, as printed by pg_current_xact_id()::xid", s.XID)
		}
		xid := pg.TransactionID(x)
		target.XID = &xid
	}
	return target, nil
}

// ParseBranch returns the number of a lineage, or 0 for main.
func ParseBranch(s string) (uint32, error) {
	if s == "" || s == "main" {
		return 0, nil
	}
	n, err := strconv.ParseUint(s, 10, 32)
	if err != nil || n == 0 {
		return 0, invalid("invalid lineage %q: use main or a number", s)
	}
	return uint32(n), nil
}

// invalid returns an error in the user's input.
func invalid(format string, args ...any) error {
	return pageapi.Errorf(pageapi.Invalid, format, args...)
}
