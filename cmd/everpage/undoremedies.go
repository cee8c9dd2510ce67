package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/remedy"
	"everpage/cmd/rows/undo/report"
)

// This file asks package remedy for the ways past a refused undo, and spells them as commands.

const findingRemedies = "finding ways to continue"

// offerRemedies adds the offers to the report of a run with conflicts. That report is worth printing even if the search fails.
func (u *undoFlags) offerRemedies(cmd *cobra.Command, g *globals, runner *remedy.Runner, o *remedy.Outcome) {
	defer showElapsed(g, findingRemedies)()
	advice, err := runner.ForConflicts(cmd.Context(), o)
	if err != nil {
		o.Notes = append(o.Notes, "could not find the ways to continue: "+err.Error())
		return
	}
	o.Notes = append(o.Notes, advice.Failures...)
	o.Offers = u.spellOffers(cmd, g, runner, advice)
}

// offerRoles adds commands to an error that asks for --settings-of. It returns any other error as it is.
func (u *undoFlags) offerRoles(cmd *cobra.Command, g *globals, runner *remedy.Runner, request remedy.Request, failure error) error {
	needed, ok := errors.AsType[*sqlscript.RoleNeeded](failure)
	if !ok {
		return failure
	}
	defer showElapsed(g, findingRemedies)()
	advice, err := runner.ForSettings(cmd.Context(), request, needed)
	if err != nil {
		return errors.Join(failure, err)
	}
	for _, sentence := range advice.Failures {
		failure = fmt.Errorf("%w\nnote: %s", failure, rowout.Escape(sentence))
	}
	for _, offer := range u.spellOffers(cmd, g, runner, advice) {
		failure = fmt.Errorf("%w\n\n%s\n  %s", failure, describeOffer(offer), offer.Command)
	}
	return failure
}

// offerRolesToRebuild is offerRoles for a dropped database. That has no conflicts, and a trial would copy all of it.
func (u *undoFlags) offerRolesToRebuild(cmd *cobra.Command, g *globals, failure error) error {
	needed, ok := errors.AsType[*sqlscript.RoleNeeded](failure)
	if !ok {
		return failure
	}
	text := "nothing was written: " + failure.Error() + ":"
	for _, role := range needed.Roles {
		text += "\n  " + u.repeat(cmd, u.Selection) + g.selection() + " --settings-of " + hint.QuoteName(role)
	}
	return errors.New(text)
}

// spellOffers sets the command of each offer.
func (u *undoFlags) spellOffers(cmd *cobra.Command, g *globals, runner *remedy.Runner, advice remedy.Advice) (offers []report.Offer) {
	for _, offer := range advice.Offers {
		selection := u.Selection
		if offer.Wider != nil {
			selection = u.shortSelection(cmd.Context(), runner.Source, offer.Wider)
		}
		offer.Command = u.repeat(cmd, selection, "skip-transactions") + g.selection() + spellFlags(offer.Flags)
		if advice.NeedsDestination {
			offer.Command += " --into CONNINFO --apply"
		}
		offers = append(offers, offer.Offer)
	}
	return offers
}

// shortSelection names a set by a code if it can, and otherwise by its IDs.
func (u *undoFlags) shortSelection(ctx context.Context, source *rowchange.Source, set *rowchange.Set) (selection changelist.Selection) {
	if short, err := changelist.SelectionOf(ctx, source.Pages, set, u.exactness()); err == nil {
		return short
	}
	for _, t := range set.Transactions {
		selection.XIDs = append(selection.XIDs, t.XID)
	}
	return selection
}

// spellFlags quotes report.Offer.Flags for a shell. Each follows a space.
func spellFlags(flags []string) (text string) {
	for _, flag := range flags {
		name, value, hasValue := strings.Cut(flag, "=")
		text += " " + name
		if hasValue {
			text += " " + hint.QuoteName(value)
		}
	}
	return text
}

// describeOffer returns the lines above an offer's command.
func describeOffer(offer report.Offer) string {
	subject := cmp.Or(strings.TrimSpace(spellFlags(offer.Flags)), "Without --skip-transactions, the command")
	if offer.Widens {
		subject = "A wider selection"
	}
	lines := []string{subject + " " + offer.Effect + "."}
	for _, premise := range offer.Premises {
		lines = append(lines, rowout.Escape(premise))
	}
	if offer.Warning != "" {
		lines = append(lines, "WARNING: "+rowout.Escape(offer.Warning)+".")
	}
	return strings.Join(lines, "\n")
}
