package doctor

import (
	"fmt"
	"slices"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Each function here returns the reasons why a check could not see all that it needs. Such a check is not "ok".

const (
	noPrimary = "no primary is attached"
	noHistory = "there is no history yet"
)

func detached(r *Report) bool { return r.Status.GetFollow().GetState() == "detached" }

func silentNodes(r *Report) (reasons []string) {
	for _, n := range r.Status.GetNodes() {
		if n.GetHealth() == nil {
			reasons = append(reasons, "node "+n.Name+" did not report")
		}
	}
	return reasons
}

func needsAdmin(r *Report) []string {
	if r.Restricted {
		return []string{"this requires an admin's certificate"}
	}
	return nil
}

// mountsUnchecked concerns tornPageFaults and asynchronousFaults.
func mountsUnchecked(r *Report) []string {
	if r.Restricted {
		return []string{"the mounts report no fault, but checking the primary's settings for them requires an admin's certificate"}
	}
	return nil
}

func primaryUnchecked(r *Report) []string {
	if r.Status.GetFollow().GetState() == "connecting" {
		return []string{"the node is still connecting to the primary"}
	}
	return needsAdmin(r)
}

func slotsUnchecked(r *Report) []string {
	if detached(r) {
		return []string{noPrimary}
	}
	reasons, seen := silentNodes(r), false
	for _, n := range r.Status.GetNodes() {
		if err := n.GetHealth().GetSlotsError(); err != "" {
			reasons = append(reasons, "node "+n.Name+" could not query the primary: "+err)
		}
		seen = seen || len(n.GetHealth().GetSlots()) > 0
	}
	if !seen && len(reasons) == 0 {
		return []string{"no node has checked its replication slot yet"}
	}
	return reasons
}

func disksUnchecked(r *Report) []string {
	reasons := silentNodes(r)
	for _, n := range r.Status.GetNodes() {
		if h := n.GetHealth(); h != nil && h.DiskBytes == 0 {
			reasons = append(reasons, "node "+n.Name+" could not measure its disk")
		}
	}
	return reasons
}

func storeUnchecked(r *Report) (reasons []string) {
	for _, n := range r.Status.GetNodes() {
		switch i := slices.IndexFunc(r.Stores, func(s Store) bool { return s.Node == n.Name }); {
		case i < 0:
			reasons = append(reasons, "node "+n.Name+" did not report")
		case r.Stores[i].NodeError != "":
			reasons = append(reasons, "node "+n.Name+" could not be queried from this machine: "+r.Stores[i].NodeError)
		}
	}
	if !hasStore(r) && len(reasons) == 0 {
		return []string{"no node has an object store (--store), so there is no backup: the history exists only on the nodes' disks"}
	}
	return append(reasons, needsAdmin(r)...)
}

// leaderArchive is the state of the WAL archive, or nil if the leader has not read it yet.
func leaderArchive(r *Report) *pb.WalArchive {
	for _, s := range r.Stores {
		if a := s.Backups.GetArchive(); s.Node == r.Status.GetLeader() && a.GetEndLsn() != 0 {
			return a
		}
	}
	return nil
}

func historyUnchecked(r *Report) []string {
	if len(r.Info.GetBranches()) == 0 {
		return []string{noHistory}
	}
	return nil
}

func damageUnchecked(r *Report) []string {
	reasons := historyUnchecked(r)
	for _, b := range r.Info.GetBranches() {
		if b.UninspectedShards > 0 {
			reasons = append(reasons, Uninspected(b.UninspectedShards))
		}
	}
	return reasons
}

// Uninspected says that a report of damage leaves out some shards.
func Uninspected(shards uint32) string {
	return fmt.Sprintf("%d of the shards were not fully checked for damage: their nodes do not respond, run an earlier release, "+
		"failed to inspect them, or found too many damaged relations to list", shards)
}

func archiveUnchecked(r *Report) []string {
	reasons := historyUnchecked(r)
	if len(reasons) == 0 && hasStore(r) && leaderArchive(r) == nil {
		return []string{"the leader has not listed the WAL in the object store"}
	}
	return reasons
}

func lagUnchecked(r *Report) []string {
	switch f := r.Status.GetFollow(); {
	case detached(r):
		return []string{noPrimary}
	case f.GetState() == "importing":
		return []string{"the base backup is not finished"}
	case f.GetPrimaryLsn() == 0 || (f.GetState() != "streaming" && f.GetState() != "catching up"):
		return []string{"the primary's WAL position is unknown"}
	}
	reasons := append(silentNodes(r), standbyUnchecked(r.Status.GetFollow().GetStandby())...)
	for _, n := range r.Status.GetNodes() {
		if n.GetHealth() != nil && n.ReadableLsn == 0 {
			reasons = append(reasons, "node "+n.Name+" has no pages yet")
		}
	}
	if hasStore(r) && leaderArchive(r) == nil {
		reasons = append(reasons, "the leader has not reported where the archived WAL ends")
	}
	if hasStore(r) && !recoverable(r, mainLineage(r)) {
		reasons = append(reasons, whyNoBackup(r))
	}
	return reasons
}

func whyNoBackup(r *Report) string {
	if slices.ContainsFunc(r.Stores, func(s Store) bool { return s.Error != "" || s.NodeError != "" || s.Backups.GetError() != "" }) {
		return "the backup could not be read"
	}
	return "there is no complete backup of the pages yet"
}

func proofUnchecked(r *Report) (reasons []string) {
	if hasStore(r) && !recoverable(r, mainLineage(r)) {
		reasons = append(reasons, whyNoBackup(r))
	}
	if recoverable(r, mainLineage(r)) && len(verified(r)) > 0 {
		reasons = append(reasons, silentNodes(r)...)
	}
	if r.Info.GetProof() == nil {
		reasons = append(reasons, "everpage prove has never run, so recoverability has not been checked")
	}
	return reasons
}
