package changelist

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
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

const (
	revertDefinitions = "--revert-definitions"
	emptyNewTables    = "--empty-new-tables"
)

// Suggest returns the choices and the command to print below a report of the incident's rows, if there is anything to
// undo, and adds notes to the report. filtered says that the report shows only some of the tables, whereas an undo
// reverts all.
func (i *Incident) Suggest(report *rowchange.Report, filtered bool) (s rowout.Summary) {
	if i.Command == "" {
		return s
	}
	if i.objects != nil && !filtered {
		report.Notes = append(report.Notes, i.objects.Alterations...)
	}
	reverts := slices.Contains(i.Flags, revertDefinitions)
	restores := i.Rebuilds || (i.objects != nil && i.objects.Restores())
	if len(report.Tables) == 0 && !restores && !reverts {
		return s
	}
	report.Notes = append(report.Notes, i.notes...)
	s.Next = []string{i.Command}
	if i.State == Refused {
		return s
	}
	if filtered {
		report.Notes = append(report.Notes, "the undo also reverts any changes to other tables, such as cascades")
	}
	// Only a Refused incident lacks an outline, so i.objects is not nil here.
	if len(i.objects.Redefined) > 0 && !reverts {
		s.Choices = append(s.Choices, "the undo keeps the replaced definitions; to revert them too, add "+revertDefinitions)
	}
	for _, choice := range i.Choices {
		s.Choices = append(s.Choices, choice.Description)
	}
	return s
}

// advise sets the status, the objects, the command and the choices of an incident. They depend only on its transactions,
// so a list and a view agree. An undo that cannot be outlined would fail, so the error becomes the incident's note.
func (a *Advisor) advise(ctx context.Context, i *Incident) {
	if err := a.chooseCommand(ctx, i); err != nil {
		a.refuse(i, "could not plan the undo: "+err.Error())
	}
}

// refuse gives an incident that undo cannot revert a command that clones the database from before it.
func (a *Advisor) refuse(i *Incident, reason string) {
	i.State = Refused
	i.Command = fmt.Sprint("everpage clone create before-accident --before --xid ", i.members[0].XID, a.Flags)
	i.addNotes(reason)
}

// chooseCommand does the work of advise. Undos and undone transactions get no command. If the outline has an obstacle
// that --skip-conflicts gets past, the command has that flag.
func (a *Advisor) chooseCommand(ctx context.Context, i *Incident) error {
	outline, err := plan.NewOutline(ctx, a.Source, a.Now, &rowchange.Set{Branch: a.Now.Branch, Transactions: i.members})
	if err != nil {
		return err
	}
	i.Status = statusOf(outline.Undos, i.members...)
	i.objects = outline.Objects
	i.Rebuilds = outline.Rebuilds()
	if i.settled() {
		return nil
	}
	obstacle, err := outline.Obstacle(ctx)
	if err != nil {
		return err
	}
	if obstacle != nil && !obstacle.Skippable {
		a.refuse(i, obstacle.Reason)
		return nil
	}
	reverts, err := outline.RevertsDefinitions(ctx)
	if err != nil {
		return err
	}
	load, err := outline.Load(ctx)
	if err != nil {
		return err
	}

	command := "everpage undo " + i.Selection.String()
	if reverts {
		i.Flags = []string{revertDefinitions}
		command += " " + revertDefinitions
	}
	if obstacle != nil {
		i.addNotes(obstacle.Reason)
		command += " --skip-conflicts"
	}
	i.Command = command + a.Flags
	if load.Rows > 0 {
		flags := emptyNewTables
		if load.Redefines && !reverts {
			flags += " " + revertDefinitions
		}
		description := fmt.Sprintf("the undo keeps about %s loaded into new tables; to delete them, add %s", report.CountRows(load.Rows), flags)
		i.Choices = []Choice{{Flag: emptyNewTables, Rows: load.Rows, Description: description, Command: command + " " + flags + a.Flags}}
	}
	return nil
}
