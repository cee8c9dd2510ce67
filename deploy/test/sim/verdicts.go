package sim

// This file holds "backup copy", "verify" and "doctor" to their word. Any of them may fail. But if one passes, a recovery
// from the store that it has checked must have the cluster's main, and all that was claimed of the store.

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/backup"
	"everpage/backup/storecopy"
	"everpage/cmd/doctor"
	"everpage/deploy/test/sim/simpg"
	"everpage/deploy/test/storetest"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// checkVerdicts runs the three on the default source, and returns their verdicts. The copy comes first, because verify
// repairs. Doctor comes last, because it reads no layers.
func (w *world) checkVerdicts(*arguments) []string {
	w.finishCopy()
	s := w.sources[0]
	list, err := s.currentLineages()
	w.must(err)
	debts := map[*source][]debt{s: s.ledger.owedByStore()}
	hasMain := func(client *pageapi.Client) error {
		recovered, err := fetchLineages(w.ctx, client)
		if err == nil && recovered.main() < list.main() {
			return fmt.Errorf("a check has passed, but a recovery lacks main, which is lineage %d:%s", list.main(), recovered)
		}
		return err
	}

	copied := storetest.NewMemory()
	_, copyErr := storecopy.Run(w.ctx, storecopy.Options{From: w.requireBucket().objects, To: copied, Dir: w.dir})
	w.log.Info("SIM copy ended", "error", copyErr)
	if copyErr == nil {
		w.drillFrom(w.snapshotOf(copied), debts, hasMain)
	} else {
		s.drillPartialCopy(copied)
	}

	verdict := s.verdict()
	results, err := s.examine()
	w.must(err)
	doctorPasses := !slices.ContainsFunc(results, doubtsBackup)
	if verdict == "intact" || verdict == "repaired" || doctorPasses {
		debts[s] = s.ledger.owedByStore()
		w.drillFrom(w.snapshotOf(w.bucket.objects), debts, hasMain)
	}
	return []string{fmt.Sprintf("copy: %s, verify: %s, doctor passes: %t", copyOutcome(copyErr), verdict, doctorPasses)}
}

// main returns the number of that lineage, or 0.
func (list lineages) main() uint32 {
	if i := slices.IndexFunc(list, func(l *pb.BranchInfo) bool { return l.Alias == "main" }); i >= 0 {
		return list[i].Number
	}
	return 0
}

// doubtsBackup reports whether a result has a fault other than an old gap, or does not call the backup current.
func doubtsBackup(r doctor.Result) bool {
	isNew := func(f doctor.Fault) bool { return !strings.Contains(f.Fault, "has a gap") }
	return slices.ContainsFunc(r.Faults, isNew) || (r.Name == "lag" && len(r.Warnings)+len(r.Unchecked) > 0)
}

// drillPartialCopy requires that a copy which has left something out recovers as far as its reach says.
func (s *source) drillPartialCopy(copied *storetest.Memory) {
	w := s.w
	contents, err := backup.ReadContents(w.ctx, copied, nil, nil)
	if errors.Is(err, backup.ErrNoRoot) {
		return
	}
	w.must(err)
	reach, err := contents.Reach()
	w.must(err)
	w.drillFrom(w.snapshotOf(copied), map[*source][]debt{s: nil}, func(client *pageapi.Client) error {
		for _, l := range reach.Root.Lines {
			r := reach.Lineages[l.Branch]
			commits := s.ledger.commits(func(c *simpg.Commit) bool { return within(c, l.Timeline, uint64(r.Oldest), uint64(r.End)) })
			if len(commits) == 0 || l.Expired || l.Deleted {
				continue
			}
			last := commits[len(commits)-1]
			if err := s.readAll(w.ctx, client, pageapi.Position{Branch: l.Branch, LSN: last.LSN}, last); err != nil {
				return err
			}
		}
		return nil
	})
}

// mislead draws the end of a script: a new history or damaged objects, which the checks must not overlook. No node may
// be able to repair them, so the cluster need not heal afterwards.
func (g *generator) mislead() {
	g.add("stop-client")
	if g.oneIn(2) {
		g.add("slow-layers")
		g.add("try reattach new-history")
		g.add("wait 20s")
		g.add("check-verdicts")
		g.add("mend-store")
		g.add("wait %s", layerDelay+time.Minute)
	}
	for _, source := range g.sources {
		g.add("idle%s", source)
	}
	for range 1 + g.IntN(3) {
		// No WAL is deleted, because only the cluster knows if the newest is missing.
		g.add("damage-object %s", choose(g, "layers/", "layers/ lose", "layers/ largest", "manifests/", "manifests/ lose", "wal/"))
	}
	g.add("check-verdicts")
	g.add("check-traffic")
}
