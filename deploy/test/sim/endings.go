package sim

// This file has the events by which an operator ends something: the following of a primary, a history, a source, or a
// cluster that has lost its majority. heal reverts none of them.

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"everpage/cmd/node"
	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func (w *world) detach(a *arguments) error {
	s := a.source()
	s.ledger.allowGap()
	return tell(w, s.name, pb.AdminServiceClient.Detach, &pb.DetachRequest{})
}

func (w *world) reattach(a *arguments) error {
	s := a.source()
	request := &pb.AttachRequest{Conninfo: s.primary().Conninfo(), NewHistory: a.flag("new-history")}
	if request.NewHistory {
		s.ledger.allowGap()
	}
	return attachError(ask(w, s.name, pb.AdminServiceClient.Attach, request))
}

func (w *world) dropHistory(a *arguments) error {
	s, undo := a.source(), a.flag("undo")
	request := &pb.DropHistoryRequest{Branch: uint32(a.number(a.next())), Undo: undo}
	return tell(w, s.name, pb.AdminServiceClient.DropHistory, request)
}

// awaitDropped waits until a dropped lineage is no longer listed. Its commits are not owed afterwards.
func (w *world) awaitDropped(a *arguments) {
	s := a.source()
	number := uint32(a.number(a.next()))
	dropped, err := s.currentLineages()
	w.must(err)
	dropped = slices.DeleteFunc(dropped, func(l *pb.BranchInfo) bool { return l.Number != number })
	w.await("deleting a history", healLimit, func() error {
		list, err := s.currentLineages()
		if slices.ContainsFunc(list, func(l *pb.BranchInfo) bool { return l.Number == number }) {
			return fmt.Errorf("it is still listed:%s", list)
		}
		return err
	})
	s.ledger.release(dropped.readable)
}

// release withdraws all promises about the commits that match.
func (l *ledger) release(match func(*simpg.Commit) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		if match(e.Commit) {
			*e = entry{Commit: e.Commit}
		}
	}
}

func (w *world) removeSource(a *arguments) error {
	request := &pb.RemoveSourceRequest{Name: a.source().name, Undo: a.flag("undo")}
	return tell(w, pageapi.DefaultSource, pb.AdminServiceClient.RemoveSource, request)
}

// awaitPurged waits until nothing is left of the source that was attached last, and takes it out of the simulation.
func (w *world) awaitPurged(*arguments) {
	s := w.sources[len(w.sources)-1]
	w.await("purging source "+s.name, healLimit, func() error {
		left := w.objectNames("sources/" + s.name + ".")
		for _, m := range w.machinesIn(running) {
			dirs, err := filepath.Glob(filepath.Join(m.data, "sources", s.name+".*"))
			w.must(err)
			left = append(left, dirs...)
		}
		if len(left) > 0 {
			return fmt.Errorf("left over: %q", left)
		}
		return nil
	})
	s.stopClient()
	s.primary().Stop()
	w.sources = w.sources[:len(w.sources)-1]
}

func (w *world) printSources(*arguments) []string {
	response, err := ask(w, pageapi.DefaultSource, pb.AdminServiceClient.ListSources, &pb.ListSourcesRequest{})
	w.must(err)
	var listed []string
	for _, s := range response.Sources {
		listed = append(listed, s.Name+" "+s.Phase)
	}
	return []string{"sources: " + strings.Join(listed, ", ")}
}

// forceNewCluster stops a node, makes it the only member, and starts it.
func (w *world) forceNewCluster(a *arguments) error {
	m := a.machine()
	m.stop()
	defer m.start()
	cfg := w.settings
	cfg.Node, cfg.Data, cfg.Logger = m.name, m.data, w.log.With("at", m.name)
	_, err := node.MakeAlone(cfg, nil)
	return err
}
