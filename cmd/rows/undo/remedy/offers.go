package remedy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
)

// This file tries proposals, and offers those that succeed. A trial is a rehearsal on a clone, so that it takes no locks
// in the user's database. Only where the history lacks that database's latest work does it run there, and writes no row.
//
// A proposal is the refused request with further flags, or with more transactions (proposal.go). Its premises are the
// assumptions of those flags that only the user can confirm, such as that a column is a counter.

// The limits of a search. Each trial takes about as long as a rehearsal.
const (
	maxProposals = 8 // that are tried without skipping anything
	maxRoles     = 3 // whose settings are tried
)

// Offer is a request that has succeeded in a trial.
type Offer struct {
	report.Offer
	Wider *rowchange.Set // the transactions that it selects; nil if they are those of the refused request
}

// Advice is the result of a search.
type Advice struct {
	// Offers begins with those that resolve all conflicts, and goes on to those that split transactions. See also
	// safestFirst.
	Offers []Offer
	// Failures has a sentence for each error that kept a proposal from being offered.
	Failures []string
	// NeedsDestination says that the trials ran at the destination, because a rehearsal would not see the conflicts.
	NeedsDestination bool
}

// search is the state of one search for offers. It collects its result in Advice.
type search struct {
	Advice
	runner  *Runner
	how     mode     // where the trials run
	refused Request  // without SkipTransactions
	tried   []string // the names of the proposals that resolve has seen
}

// stuck is a proposal whose run has conflicts.
type stuck struct {
	proposal
	outcome *Outcome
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

// ForConflicts finds the offers for an outcome that is Blocked. It first tries to resolve the conflicts. It then adds
// --skip-transactions, and lastly --skip-conflicts, to the proposals that remain stuck and to the refused request
// itself.
func (r *Runner) ForConflicts(ctx context.Context, o *Outcome) (Advice, error) {
	refused := o.request
	// Stale says why the history may lack the destination's latest work, or is "". The run may have found that out.
	refused.Running.Stale = o.Program.Stale()
	s, err := r.newSearch(ctx, refused)
	if err != nil {
		return Advice{}, err
	}
	same := proposal{Request: s.refused}
	proposals := same.next(o.Report)
	if len(o.ParentsDeletedBy) > 0 {
		wider, err := same.widened(ctx, r.Source, o)
		if err != nil {
			return Advice{}, err
		}
		proposals = slices.Insert(proposals, 0, wider)
	}
	remaining := s.resolve(ctx, proposals)
	// Unreverted lists the columns that a merge cannot revert. --skip-transactions makes conflicts of their rows, which a
	// plain merge reverts in part. The outcome then does not hold for same, which lacks that flag, so that is tried too.
	if refused.SkipTransactions && len(o.Unreverted) > 0 {
		remaining = append(remaining, s.resolve(ctx, []proposal{same})...)
	} else {
		remaining = append(remaining, stuck{same, o})
	}
	for _, p := range remaining {
		s.skipTransactions(ctx, p)
	}
	for _, p := range remaining {
		s.skipConflicts(ctx, p)
	}
	s.Offers = safestFirst(s.Offers)
	return s.Advice, ctx.Err()
}

// safestFirst orders offers for a user in a hurry, who runs the first command. Two flags succeed even where they do harm:
// --trust-keys if the keys belong to other rows, and --empty-new-tables if the loaded rows are wanted.
func safestFirst(offers []Offer) []Offer {
	offers = moveToEnd(offers, "--trust-keys")
	return moveToEnd(offers, "--empty-new-tables")
}

// moveToEnd puts the offers that add a flag after the others, and otherwise keeps their order.
func moveToEnd(offers []Offer, flag string) []Offer {
	var without, with []Offer
	for _, offer := range offers {
		if slices.Contains(offer.Flags, flag) {
			with = append(with, offer)
		} else {
			without = append(without, offer)
		}
	}
	return append(without, with...)
}

// ForSettings finds the offers for a request that has failed because roles differ in a setting, such as the time zone,
// on which stored values depend. Each offer names a role with --settings-of.
func (r *Runner) ForSettings(ctx context.Context, refused Request, cause *sqlscript.RoleNeeded) (Advice, error) {
	s, err := r.newSearch(ctx, refused)
	if err != nil {
		return Advice{}, err
	}
	s.conclude(ctx, proposal{Request: refused}, nil, cause, noWarning)
	return s.Advice, ctx.Err()
}

// resolve tries proposals, and those that their own conflicts suggest. It returns the ones that are worth combining with
// skipping: they still have conflicts, and each further remedy would need another premise.
//
// For example, a stuck proposal that --merge would improve is not returned, since --merge has no premise. One that only
// --add-back would improve is returned, since the user may reject the premise of that flag.
func (s *search) resolve(ctx context.Context, queue []proposal) (remaining []stuck) {
	for len(queue) > 0 && len(s.tried) < maxProposals {
		p := queue[0]
		queue = queue[1:]
		if slices.Contains(s.tried, s.name(p)) {
			continue
		}
		s.tried = append(s.tried, s.name(p))
		o, err := s.runner.run(ctx, p.Request, s.how)
		if err != nil || !o.Blocked() {
			s.conclude(ctx, p, o, err, noWarning)
			continue
		}
		next := p.next(o.Report)
		queue = append(queue, next...)
		addsNoPremise := func(n proposal) bool { return len(n.premises) == len(p.premises) }
		if !slices.ContainsFunc(next, addsNoPremise) {
			remaining = append(remaining, stuck{p, o})
		}
	}
	return remaining
}

// skipTransactions tries a proposal with --skip-transactions. It continues from the blocked run, unless that has merged
// rows in part and so lacks some conflicts.
func (s *search) skipTransactions(ctx context.Context, p stuck) {
	p.SkipTransactions = true
	if p.outcome.PartlyMerged > 0 {
		o, err := s.runner.run(ctx, p.Request, s.how)
		s.conclude(ctx, p.proposal, o, err, noWarning)
		return
	}
	o, err := s.runner.skipTransactions(ctx, p.outcome, s.how)
	s.conclude(ctx, p.proposal, o, err, noWarning)
}

// skipConflicts tries a proposal with --skip-conflicts, unless that would leave nothing to write.
func (s *search) skipConflicts(ctx context.Context, p stuck) {
	if !p.outcome.Writes() {
		return
	}
	p.Running.SkipConflicts = true
	verdicts, err := p.outcome.judge(ctx)
	if err != nil {
		s.fail(p.proposal, err)
		return
	}
	o, err := s.runner.run(ctx, p.Request, s.how)
	s.conclude(ctx, p.proposal, o, err, report.UndoneInPart(verdicts.Split))
}

const noWarning = ""

// conclude records the result of a trial: an error as a failure, and a success that writes something as an offer with
// the given warning, or else that of a partial merge. If the error asks for a role, the trial is repeated under the
// settings of each candidate.
func (s *search) conclude(ctx context.Context, p proposal, o *Outcome, err error, warning string) {
	needed, asksForRole := errors.AsType[*sqlscript.RoleNeeded](err)
	switch {
	case asksForRole && p.Running.SettingsOf == "":
		for _, role := range needed.Roles[:min(len(needed.Roles), maxRoles)] {
			named := p.assuming("Use it only if the application has the settings of role %s.", role)
			named.Running.SettingsOf = role
			o, err := s.runner.run(ctx, named.Request, s.how)
			s.conclude(ctx, named, o, err, warning)
		}
	case err != nil:
		s.fail(p, err)
	case !o.Blocked() && o.Writes():
		warning = cmp.Or(warning, o.MergedInPart())
		offer := Offer{Offer: report.Offer{Flags: s.addedFlags(p), Premises: p.premises, Effect: o.Effect(), Warning: warning}}
		if p.Set != s.refused.Set {
			offer.Wider = p.Set
			offer.Widens = true
		}
		s.Offers = append(s.Offers, offer)
	}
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
