package remedy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/blocking"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file finds the commands that a refusal offers. Most follow from the variants of the refused run. Only if none of
// those resolves all conflicts are other plans tried (widen). Such a trial is a rehearsal on a clone, so that it takes no
// locks in the user's database. Where the history lacks that database's latest work, it runs there, and writes no row.

// maxOffers is how many commands a refusal prints.
const maxOffers = 3

// Offer is a request that is forecast to succeed.
type Offer struct {
	report.Offer
	Wider *rowchange.Set // the transactions that it selects; nil if they are those of the refused request
}

// Advice is the result of a search.
type Advice struct {
	Offers []Offer // the safest first; see choose
	// Failures has a sentence for each error that kept a proposal from being offered.
	Failures []string
	// NeedsDestination says that a rehearsal would not see the conflicts, so the offers must run at the destination.
	NeedsDestination bool
}

// candidate is a proposal that succeeds.
type candidate struct {
	proposal
	effect   report.Effect
	warnings []string
}

func (c candidate) resolvesAll() bool { return c.effect.Skipped == 0 && c.effect.Staying == 0 }

// search is the state of one search for offers. It collects its result in Advice.
type search struct {
	Advice
	runner  *Runner
	how     mode    // where the trials run
	refused Request // without SkipTransactions
	// roles has the candidates for --settings-of, once a run has asked for that flag. Every offer then needs it.
	roles []string
}

// newSearch decides where the trials run. There are three cases:
//
//   - The refused run was a rehearsal. The trials are rehearsals at the same position.
//   - The history lacks the destination's latest work, because it ends early or the destination has forked. The trials
//     run at the destination.
//   - Otherwise they are rehearsals. Runner.Now advances, so that they see the conflicts that have appeared since the
//     command began.
func (r *Runner) newSearch(ctx context.Context, refused Request) (*search, error) {
	refused.SkipTransactions = false
	refused.Running.Limit = 0 // a trial lists no rows
	s := &search{runner: r, how: rehearsing, refused: refused}
	historyLacksLatestWork := refused.Running.Stale != "" || refused.Running.Forked
	switch {
	case r.onlyRehearses():
	case historyLacksLatestWork:
		s.how = forecasting
		s.NeedsDestination = true
	default:
		latest, err := r.Source.Pages.Resolve(ctx, pageapi.Target{Branch: r.Now.Branch})
		if err != nil {
			return nil, err
		}
		r.Now.LSN = latest.LSN
	}
	return s, nil
}

// ForConflicts finds the offers for an outcome that is Blocked.
func (r *Runner) ForConflicts(ctx context.Context, o *Outcome) (Advice, error) {
	refused := o.request
	// Stale says why the history may lack the destination's latest work, or is "". The run may have found that out.
	refused.Running.Stale = o.Program.Stale()
	s, err := r.newSearch(ctx, refused)
	if err != nil {
		return Advice{}, err
	}
	same := proposal{Request: s.refused}
	var candidates []candidate
	for _, variant := range worthOffering(o) {
		candidates = append(candidates, s.derive(ctx, same, o, variant)...)
	}
	if o.bestVariant().Conflicts > 0 {
		candidates = append(candidates, s.widen(ctx, same, o)...)
	}
	s.offer(candidates)
	return s.Advice, ctx.Err()
}

// worthOffering returns the variants of a blocked run from which offers are derived:
//
//   - The best one that leaves conflicts and has no warning, or else the run's own. It leads to the offers that leave
//     rows or transactions alone.
//   - The one with the fewest conflicts.
//   - The last one, which may also revert a counter in the rows that the others merge in part.
//
// A run with --merge and --skip-transactions has conflicts that the former flag alone would not have. Its own variant
// therefore says nothing about other commands if a merge improves on it.
func worthOffering(o *Outcome) []*apply.Variant {
	variants := o.Program.Variants()
	if len(variants) > 1 && variants[0].Merge && len(variants[1].AddBack) == 0 {
		variants = variants[1:]
	}
	cautious := variants[0]
	for _, v := range variants[1:] {
		if v.Conflicts > 0 && len(v.MergeWarnings)+len(v.AddBack) == 0 {
			cautious = v
		}
	}
	return slices.Compact([]*apply.Variant{cautious, o.bestVariant(), variants[len(variants)-1]})
}

// derive returns the candidates for one variant of a proposal's blocked run. That is the variant itself if it has no
// conflicts. Otherwise they add --skip-transactions and --skip-conflicts, unless nothing would be left to undo.
func (s *search) derive(ctx context.Context, p proposal, o *Outcome, v *apply.Variant) []candidate {
	p = p.with(v)
	effect := report.Effect{Rows: v.Rows, Skipped: v.Conflicts, Merged: v.Merged, RestoresObjects: len(o.Restored) > 0}
	writes := effect.Rows > 0 || effect.RestoresObjects
	skipping := p
	skipping.Running.SkipConflicts = v.Conflicts > 0
	if v.Obstacle != nil && !s.asksForRole(p, v.Obstacle) {
		s.fail(skipping, v.Obstacle)
		return nil
	}
	if v.Conflicts == 0 {
		return []candidate{{p, effect, v.MergeWarnings}}
	}
	verdicts, err := o.judgeVariant(ctx, v)
	if err != nil {
		s.fail(skipping, err)
		return nil
	}
	candidates := keepingTransactionsWhole(p, o, v, verdicts)
	if !writes {
		return candidates
	}
	warnings := v.MergeWarnings
	if len(verdicts.Split) > 0 {
		warnings = append(slices.Clone(warnings), report.UndoneInPart(verdicts.Split))
	}
	return append(candidates, candidate{skipping, effect, warnings})
}

// keepingTransactionsWhole returns the candidate with --skip-transactions, unless that undoes no row or is the very
// request that was blocked.
func keepingTransactionsWhole(p proposal, o *Outcome, v *apply.Variant, verdicts *blocking.Verdicts) []candidate {
	stays := map[pg.TransactionID]bool{}
	for _, xid := range verdicts.Staying {
		stays[xid] = true
	}
	o.Program.KeepRollbacksWhole(stays)
	p.SkipTransactions = true
	wasBlocked := slices.Equal(p.flags(), o.request.flags())
	if verdicts.Rows == 0 || len(stays) == 0 || len(stays) == len(o.XIDs) || wasBlocked {
		return nil
	}
	effect := report.Effect{Rows: verdicts.Rows, Staying: len(stays), Selected: len(o.XIDs), StayingChanges: countChanges(verdicts.Tally.Of(stays))}
	return []candidate{{p, effect, v.MergeWarnings}}
}

func countChanges(tables []rowout.Total) (rows int64) {
	for _, t := range tables {
		rows += t.Inserted + t.Updated + t.Deleted
	}
	return rows
}

// widen tries the remedies that need another plan, and returns at most one candidate. Each builds on those before it that
// have helped, and the search ends once no conflict is left. A remedy helps if it leaves fewer conflicts, or if it pairs
// lost rows with loaded ones, which trustingLoadedKeys needs.
func (s *search) widen(ctx context.Context, p proposal, refused *Outcome) []candidate {
	o := refused
	for _, remedy := range s.runner.widenings() {
		wider, err := remedy(ctx, p, o)
		if err != nil {
			s.fail(p, err)
			continue
		}
		if wider == nil {
			continue
		}
		trial, err := s.try(ctx, *wider)
		if err != nil {
			s.fail(*wider, err)
			continue
		}
		if !trial.Blocked() {
			return succeeded(*wider, trial)
		}
		if trial.bestVariant().Conflicts < o.bestVariant().Conflicts || trial.Unproven > o.Unproven {
			p, o = *wider, trial
		}
		if o.bestVariant().Conflicts == 0 {
			break
		}
	}
	if o.bestVariant().Conflicts >= refused.bestVariant().Conflicts {
		return nil
	}
	// With --skip-transactions, a wider selection might undo only the transactions that it has added.
	return slices.DeleteFunc(s.derive(ctx, p, o, o.bestVariant()), func(c candidate) bool { return c.SkipTransactions })
}

// ForSettings finds the offers for a request that has failed because roles differ in a setting, such as the time zone,
// on which stored values depend. Each offer names a role with --settings-of.
func (r *Runner) ForSettings(ctx context.Context, refused Request, cause *sqlscript.RoleNeeded) (Advice, error) {
	s, err := r.newSearch(ctx, refused)
	if err != nil {
		return Advice{}, err
	}
	p := proposal{Request: refused}
	if !s.asksForRole(p, cause) {
		return s.Advice, nil
	}
	trial, err := s.try(ctx, p)
	if err != nil {
		s.fail(p, err)
	} else if !trial.Blocked() {
		s.offer(succeeded(p, trial))
	}
	return s.Advice, ctx.Err()
}

// try runs a proposal without effect. If it needs --settings-of, the first role stands for all.
func (s *search) try(ctx context.Context, p proposal) (*Outcome, error) {
	if len(s.roles) == 0 {
		o, err := s.runner.run(ctx, p.Request, s.how)
		if !s.asksForRole(p, err) {
			return o, err
		}
	}
	p.Running.SettingsOf = s.roles[0]
	return s.runner.run(ctx, p.Request, s.how)
}

// asksForRole reports whether naming a role would settle an error of a proposal, and notes the roles if so.
func (s *search) asksForRole(p proposal, err error) bool {
	needed, ok := errors.AsType[*sqlscript.RoleNeeded](err)
	if !ok || p.Running.SettingsOf != "" {
		return false
	}
	s.roles = needed.Roles
	return true
}

// succeeded returns the candidate for a trial that is not Blocked, unless it has written nothing.
func succeeded(p proposal, o *Outcome) []candidate {
	if !o.Writes() {
		return nil
	}
	effect := report.Effect{
		Rows: o.Rows(), Skipped: o.Skipped, Merged: o.MergedCount, RestoresObjects: len(o.Restored) > 0,
		Staying: len(o.SkippedXIDs), Selected: len(o.XIDs) + len(o.SkippedXIDs), StayingChanges: countChanges(o.SkippedTables),
	}
	p.mayAlterLaterWork = p.mayAlterLaterWork || len(o.MergeWarnings) > 0
	return []candidate{{p, effect, o.MergeWarnings}}
}

// offer sets Advice.Offers to the best candidates.
func (s *search) offer(candidates []candidate) {
	for _, c := range choose(s.withRoles(candidates)) {
		offer := report.Offer{Flags: s.addedFlags(c.proposal), Premises: c.premises, Effect: c.effect.String(), Warning: strings.Join(c.warnings, "; ")}
		var wider *rowchange.Set
		if c.Set != s.refused.Set {
			wider = c.Set
			offer.Widens = true
		}
		s.Offers = append(s.Offers, Offer{offer, wider})
	}
}

// withRoles repeats each candidate for each role, if the undo needs one.
func (s *search) withRoles(candidates []candidate) (list []candidate) {
	if len(s.roles) == 0 {
		return candidates
	}
	for _, c := range candidates {
		for _, role := range s.roles {
			named := c
			named.proposal = c.noting("Use it only if the application has the settings of role %s.", role)
			named.Running.SettingsOf = role
			list = append(list, named)
		}
	}
	return list
}

// choose orders candidates for a user in a hurry, who runs the first command. Those that may alter later work come last.
// Among the others, one that resolves all conflicts precedes those that skip some. It keeps the first maxOffers, but the
// last of them gives way if none of those resolves all conflicts, and a later one does.
func choose(candidates []candidate) []candidate {
	rank := func(c candidate) int {
		switch {
		case c.mayAlterLaterWork:
			return 2
		case !c.resolvesAll():
			return 1
		}
		return 0
	}
	slices.SortStableFunc(candidates, func(a, b candidate) int { return cmp.Compare(rank(a), rank(b)) })
	if i := slices.IndexFunc(candidates, candidate.resolvesAll); i >= maxOffers {
		candidates[maxOffers-1] = candidates[i]
	}
	return candidates[:min(len(candidates), maxOffers)]
}

func (s *search) fail(p proposal, err error) {
	reason, _, _ := strings.Cut(err.Error(), "\n")
	s.Failures = append(s.Failures, fmt.Sprintf("with %s, the undo would fail: %s", s.name(p), reason))
}

// addedFlags returns the flags of a proposal that the refused command lacks.
func (s *search) addedFlags(p proposal) []string {
	given := s.refused.flags()
	return slices.DeleteFunc(p.flags(), func(flag string) bool { return slices.Contains(given, flag) })
}

// name says how a proposal differs from the refused command.
func (s *search) name(p proposal) string {
	words := s.addedFlags(p)
	if p.Set != s.refused.Set {
		words = append(words, "the transactions that deleted the parents")
	}
	return cmp.Or(strings.Join(words, " and "), "no skipping")
}
