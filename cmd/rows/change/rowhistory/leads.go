package rowhistory

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowout"
)

// This file leads from the versions of a row to their transactions. Only the user knows which version is the damage, and
// the application may have buried it under any number of later ones. So each kind of change gets a command, also if the
// table omits its versions.

// maxLeads keeps the commands to a third of a screen.
const maxLeads = 5

// lead is one kind of change to the row: an insert, a delete, or an update of certain columns.
type lead struct {
	change   string // such as "update of price, updated_at"
	versions int    // that made this change
	show     string // the command for the latest of them
}

// leadsOf returns the leads in the order of their latest versions.
func leadsOf(versions []shownVersion) (leads []lead) {
	var previous shownVersion
	for _, v := range versions {
		l := lead{change: v.kindOfChange(previous), versions: 1, show: v.Show}
		previous = v
		if l.show == "" {
			continue
		}
		if i := slices.IndexFunc(leads, func(earlier lead) bool { return earlier.change == l.change }); i >= 0 {
			l.versions += leads[i].versions
			leads = slices.Delete(leads, i, i+1)
		}
		leads = append(leads, l)
	}
	return leads
}

func (v *shownVersion) kindOfChange(previous shownVersion) string {
	var changed []string
	for i, name := range v.Row.Names {
		if j := slices.Index(previous.numbers, v.numbers[i]); j < 0 || !rowout.Equal(previous.Row.Values[j], v.Row.Values[i]) {
			changed = append(changed, name)
		}
	}
	if v.Kind != Update || len(changed) == 0 {
		return string(v.Kind)
	}
	return "update of " + strings.Join(changed, ", ")
}

func printLeads(w io.Writer, leads []lead) {
	if len(leads) == 0 {
		return
	}
	fmt.Fprintln(w, "\nNext: show the transaction of the wrong version, and any series that it belongs to.")
	if len(leads) > maxLeads {
		fmt.Fprintf(w, "(the latest %d of %d kinds of change)\n", maxLeads, len(leads))
		leads = leads[len(leads)-maxLeads:]
	}
	for _, l := range leads {
		if l.versions > 1 {
			l.change += fmt.Sprintf(" (the latest of %d; for another, use its XID)", l.versions)
		}
		fmt.Fprintf(w, "%s:\n  %s\n", rowout.Escape(l.change), rowout.Escape(l.show))
	}
}
