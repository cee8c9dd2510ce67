package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/change/rowout"
)

// This file lists the commands that end the report of an undo. Those that get past a refusal come from undoremedies.go.

// nextStep is advice, with the commands that follow it.
type nextStep struct {
	text     string
	commands []string
}

func (u *undoFlags) nextSteps(cmd *cobra.Command, g *globals, v undone) (steps []nextStep) {
	add := func(text string, commands ...string) { steps = append(steps, nextStep{text, commands}) }
	again := u.repeat(cmd, u.Selection) + g.selection()
	if v.WithMerge != nil && v.WithMerge.Merged == 0 {
		add("--merge resolves none of the conflicts.")
	}
	for _, offer := range v.Offers {
		add(describeOffer(offer), offer.Command)
	}
	if v.LeavesCounts() && !v.Blocked() {
		command := again
		for _, name := range v.Counters() {
			command += " --add-back " + hint.QuoteName(name)
		}
		add("If these columns are counters, --add-back reverts them by their difference:", command)
	}
	for _, command := range v.Rescue {
		add("To recover the values that do not fit:", rowout.Escape(command)+u.inherited(cmd, g))
	}
	switch {
	case v.Blocked() && !v.Writes():
		add("--skip-conflicts undoes no row.")
	case v.Blocked():
	case v.Mode == undoScript && u.file != "-":
		steps = append(steps, u.scriptStep(cmd, g, v.Database))
	case v.Mode == undoRehearsal && v.Writes() && v.unscriptable:
		add("To apply it as a superuser:", again+" --into CONNINFO --apply")
	case v.Mode == undoRehearsal && v.Writes():
		add("To apply it as a superuser, or to write a script:", again+" --into CONNINFO --apply", again+" --file undo.sql")
		if g.branch != "" {
			add(fmt.Sprintf(`"everpage branch url %s" prints the branch's CONNINFO.`, g.branch))
		}
	}
	return append(steps, optionalSteps(again, v)...)
}

// optionalSteps offers the flags that undo what is kept by default.
func optionalSteps(again string, v undone) (steps []nextStep) {
	if v.Blocked() {
		return nil
	}
	var revertible []string
	if n := len(v.Redefined) - v.Renames; n > 0 {
		revertible = append(revertible, count(n, "replaced definition"))
	}
	if v.Renames > 0 {
		revertible = append(revertible, count(v.Renames, "rename"))
	}
	if len(revertible) > 0 {
		steps = append(steps, nextStep{"To also revert " + strings.Join(revertible, " and ") + ":", []string{again + " --revert-definitions"}})
	}
	if n := int(v.InNewTables); n > 0 {
		steps = append(steps, nextStep{"To also delete " + count(n, "row") + " from the new tables:", []string{again + " --empty-new-tables"}})
	}
	return steps
}
