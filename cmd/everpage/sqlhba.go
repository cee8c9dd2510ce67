package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"everpage/cmd/internal/endpoint/sqlproxy"
	"everpage/cmd/internal/hba"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// hbaSource finds the rules that admit clients to everpage sql.
type hbaSource struct {
	file    string // of --hba; empty: the primary's rules apply
	client  *pageapi.Client
	timeout time.Duration
	log     *slog.Logger

	mu     sync.Mutex
	warned string // the last warning, which is not repeated
}

// rules implements sqlproxy.Source.HBA.
func (h *hbaSource) rules(ctx context.Context, m sqlproxy.Moment) (*hba.Rules, error) {
	today := m.LSN == 0
	if h.file != "" {
		if !today {
			return nil, nil
		}
		rules, err := hba.FromFile(h.file)
		return rules, h.unusable("the file of --hba", err)
	}
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	state, err := h.client.State(ctx, pageapi.Position{Branch: m.Branch, LSN: m.LSN})
	if err != nil {
		return nil, err
	}
	rules, err := hba.FromCluster(&state.Cluster)
	known := state.Cluster.FilesKnown
	readable := known == datadir.AllFilesKnown || known == datadir.LastFilesKnown
	const advice = "; allow the replication role to read the primary's files, or specify rules with --hba FILE"
	switch {
	case !today && (!readable || err != nil): // the rules that were in force then are not known
		return nil, nil
	case !today:
	case errors.Is(err, hba.ErrNoFile):
		h.warn("the primary's pg_hba.conf is not known, so every role with a password can log in from any address" + advice)
		return nil, nil
	case err != nil:
		return nil, h.unusable("the primary's pg_hba.conf", err)
	case known == datadir.LastFilesKnown:
		h.warn("could not fetch the current pg_hba.conf from the primary, so the last known version applies; " +
			"see the node's log for the cause, or specify rules with --hba FILE")
	case !readable:
		h.warn("the primary's current pg_hba.conf is not known, so the last known version applies" + advice)
	case len(rules.Missing()) > 0:
		h.warn("the primary's pg_hba.conf refers to " + strings.Join(rules.Missing(), ", ") + ", which could not be read, so clients that depend on it are refused" + advice)
	default:
		h.warn("")
	}
	return rules, nil
}

// unusable logs why rules could not be read. Clients, who have not logged in yet, are not told the details.
func (h *hbaSource) unusable(what string, err error) error {
	if err == nil {
		h.warn("")
		return nil
	}
	h.warn(fmt.Sprintf("%s is invalid, so all clients are refused: %v; correct it, or specify other rules with --hba FILE", what, err))
	return &hba.Refusal{Message: what + " is invalid; the log of everpage sql has the cause", Undecided: true}
}

func (h *hbaSource) warn(text string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if text != "" && text != h.warned {
		h.log.Warn(text)
	}
	h.warned = text
}

// announce warns at the start if the primary's rules are not known.
func (h *hbaSource) announce(ctx context.Context) {
	_, err := h.rules(ctx, sqlproxy.Moment{})
	if _, logged := errors.AsType[*hba.Refusal](err); err != nil && !logged {
		h.warn(fmt.Sprintf("the primary's pg_hba.conf is not known yet (%v); it is read at each login, unless --hba FILE specifies other rules", err))
	}
}
