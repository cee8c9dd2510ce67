package changelist

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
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

// Suggest returns what to print below a report of the incident's rows: the objects that it dropped or created, and the
// choices and the command, if there is anything to undo. It adds notes to the report. filtered says that the report shows
// only some of the tables, whereas an undo reverts all.
func (i *Incident) Suggest(report *rowchange.Report, filtered bool) (s rowout.Summary) {
	if i.objects != nil && !filtered {
		s.Objects = slices.DeleteFunc(i.objects.Describe(), func(phrase string) bool { return strings.HasPrefix(phrase, "alter ") })
		report.Notes = append(report.Notes, i.objects.DetailedAlterations(i.roles)...)
	}
	if i.Command == "" {
		return s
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
	a.noteLostCommit(ctx, i)

	load, err := outline.Load(ctx)
	if err != nil { // it only sizes a choice, so the command stands
		i.addNotes(fmt.Sprintf("could not count the rows loaded into new tables, which the undo keeps unless you add %s: %v", emptyNewTables, err))
		return nil
	}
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

// noteLostCommit adds a note if the incident ends after the main lineage has left its own.
func (a *Advisor) noteLostCommit(ctx context.Context, i *Incident) {
	if a.Main == nil {
		return
	}
	last := i.members[len(i.members)-1]
	commits, err := a.Source.Pages.CommitsOf(ctx, *a.Main, []pg.TransactionID{last.XID})
	if err != nil {
		i.addNotes("could not tell whether the current primary has this work: " + err.Error())
		return
	}
	// After a failover, another transaction may have the same ID.
	if c := commits[last.XID]; c.End != last.End {
		i.addNotes(fmt.Sprintf("the main lineage lacks transaction %d, as when a failover has lost it; "+
			"the undo applies only to a server of lineage %d", last.XID, a.Now.Branch))
	}
}

// nameRoles sets i.roles if the incident revoked privileges.
func (a *Advisor) nameRoles(ctx context.Context, i *Incident) {
	if i.objects == nil || len(i.objects.Revoked) == 0 {
		return
	}
	roles, err := pgcatalog.Roles(ctx, datadir.CatalogSource(a.Source.Pages.Past(a.Now.Branch)), i.members[0].Start)
	if err != nil {
		i.addNotes("could not name the roles: " + err.Error())
		return
	}
	i.roles = map[pg.Oid]string{}
	for _, role := range roles {
		i.roles[role.Oid] = role.Name
	}
}
