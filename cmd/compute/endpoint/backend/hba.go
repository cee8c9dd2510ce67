package backend

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/cmd/internal/hba"
	"everpage/pageapi/datadir"
)

// HBA returns the rules that admit clients.
func (s *source) HBA(ctx context.Context, m sqlproxy.Moment) (*hba.Rules, error) {
	today := m.LSN == 0
	if s.cluster.HBAFile != "" {
		if !today {
			return nil, nil
		}
		rules, err := hba.FromFile(s.cluster.HBAFile)
		return rules, s.unusable("the file of --hba", err)
	}
	ctx, cancel := context.WithTimeout(ctx, s.cluster.Timeout)
	defer cancel()
	state, err := s.client.State(ctx, positionOf(m))
	if err != nil {
		return nil, err
	}
	rules, err := hba.FromCluster(&state.Cluster)
	known := state.Cluster.FilesKnown
	if today {
		return s.currentRules(rules, known, err)
	}
	captured := known == datadir.AllFilesKnown || known == datadir.LastFilesKnown
	if !captured || err != nil { // the rules that were in force then are not known
		return nil, nil
	}
	return rules, nil
}

const hbaAdvice = `give the attached role the grants that "everpage doctor" asks for, or specify rules with --hba FILE`

// currentRules decides whether the stored rules may stand for the primary's. Those of an imported backup do, as they would
// after its restore. Those of a base backup do not if the primary has run on.
func (s *source) currentRules(rules *hba.Rules, known datadir.FilesKnown, err error) (*hba.Rules, error) {
	switch {
	case errors.Is(err, hba.ErrNoFile), known == datadir.SettingsKnown, known == datadir.FilesRefused:
		const cause = "the primary's pg_hba.conf is not known"
		s.warn(cause + ", so its roles cannot log in; " + hbaAdvice)
		return nil, &hba.Refusal{Message: cause + "; " + hbaAdvice, Undecided: true}
	case err != nil:
		return nil, s.unusable("the primary's pg_hba.conf", err)
	case known == datadir.LastFilesKnown:
		s.warn("could not fetch the current pg_hba.conf from the primary, so the last known version applies; " +
			"see the node's log for the cause, or specify rules with --hba FILE")
	case len(rules.Missing()) > 0:
		s.warn("the primary's pg_hba.conf refers to " + strings.Join(rules.Missing(), ", ") +
			", which could not be read, so clients that depend on it are refused; " + hbaAdvice)
	default:
		s.warn("")
	}
	return rules, nil
}

// unusable logs why rules could not be read. Clients, who have not logged in yet, are not told the details.
func (s *source) unusable(what string, err error) error {
	if err == nil {
		s.warn("")
		return nil
	}
	s.warn(fmt.Sprintf("%s is invalid, so all clients are refused: %v; correct it, or specify other rules with --hba FILE", what, err))
	return &hba.Refusal{Message: what + " is invalid; the log of everpage sql has the cause", Undecided: true}
}

func (s *source) warn(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if text != "" && text != s.warned {
		s.log.Warn(text)
	}
	s.warned = text
}

// announce warns at the start if the primary's rules are not known.
func (s *source) announce(ctx context.Context) {
	_, err := s.HBA(ctx, sqlproxy.Moment{})
	if _, logged := errors.AsType[*hba.Refusal](err); err != nil && !logged {
		s.warn(fmt.Sprintf("the primary's pg_hba.conf is not known yet (%v); it is read at each login, unless --hba FILE specifies other rules", err))
	}
}
