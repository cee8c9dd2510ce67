package changelist

import (
	"context"
	"fmt"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
)

// This file chooses the command that reverts an incident.

// Choice is a flag that makes an undo delete rows. Only the user knows whether those are wanted, so it is never part of
// Incident.Command.
type Choice struct {
	Flag        string `json:"flag"`
	Rows        int64  `json:"rows"`
	Description string `json:"description"` // a sentence with the flag and the number of rows
	Command     string `json:"command"`
}

// Suggest returns the commands to print below a report of the incident's rows, if there is anything to undo, and adds
// notes to the report. filtered says that the report shows only some of the tables, whereas an undo reverts all.
func (i *Incident) Suggest(report *rowchange.Report, filtered bool) []string {
	if i.Command == "" {
		return nil
	}
	if i.objects != nil && !filtered {
		report.Notes = append(report.Notes, i.objects.Alterations...)
	}
	var commands []string
	if len(report.Tables) > 0 || (i.objects != nil && i.objects.Restores()) {
		commands = append(commands, i.Command)
	}
	// An incident that has a command but no outline is Refused, so i.objects is not nil here.
	if i.State != Refused && len(i.objects.Redefined) > 0 {
		commands = append(commands, i.Command+" "+revertDefinitions)
	}
	if len(commands) == 0 {
		return nil
	}
	report.Notes = append(report.Notes, i.notes...)
	if filtered && i.State != Refused {
		report.Notes = append(report.Notes, "the undo also reverts any changes to other tables, such as cascades")
	}
	return commands
}

// advise derives an incident's command from the outline of its undo. An undo that cannot be outlined would fail, so the
// error becomes the incident's note.
//
// Undos and undone transactions get no command. If the outline has an obstacle that --skip-conflicts gets past, the
// command has that flag. With any other obstacle, it creates a clone of the database from before the first member
// instead.
func (a *Advisor) advise(ctx context.Context, i *Incident) {
	flags, obstacle, err := a.outline(ctx, i)
	if err != nil {
		obstacle = &plan.Obstacle{Reason: "could not plan the undo: " + err.Error()}
	}
	command := strings.Join(append([]string{"everpage undo", i.Selection.String()}, flags...), " ")
	switch {
	case i.settled():
	case obstacle == nil:
		i.Command = command + a.Flags
		i.Flags = flags
	case obstacle.Skippable:
		i.Command = command + " --skip-conflicts" + a.Flags
		i.Flags = flags
		i.addNotes(obstacle.Reason)
	default:
		i.State = Refused
		i.Command = fmt.Sprint("everpage clone create before-accident --before --xid ", i.members[0].XID, a.Flags)
		i.addNotes(obstacle.Reason)
	}
}

// outline sets the status and the objects of an incident, and returns the flags for its undo. A migration that destroyed
// data keeps its new tables and definitions, which the application may need by now; the undo's report offers the flags.
func (a *Advisor) outline(ctx context.Context, i *Incident) (flags []string, _ *plan.Obstacle, _ error) {
	outline, err := plan.NewOutline(ctx, a.Source, a.Now, &rowchange.Set{Branch: a.Now.Branch, Transactions: i.members})
	if err != nil {
		return nil, nil, err
	}
	i.Status = statusOf(outline.Undos, i.members...)
	i.objects = outline.Objects
	i.Rebuilds = outline.Rebuilds()
	// An episode is Doubtful if only the catalogs can tell whether it destroyed anything.
	switch e := i.episode; {
	case e == nil:
	case e.Load: // a loaded dump
		if flags, err = outline.Flags(ctx); err != nil {
			return nil, nil, err
		}
	case e.Doubtful() && len(i.objects.Redefined) > 0: // replaced definitions may be its only harm
		flags = []string{revertDefinitions}
	}
	obstacle, err := outline.Obstacle(ctx)
	return flags, obstacle, err
}

const revertDefinitions = "--revert-definitions"
