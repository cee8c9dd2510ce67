package objectstore

import (
	"reflect"
	"slices"

	"everpage/cluster/fsm"
	"everpage/wal/pg"
)

// sameLease ignores renewals, the wording of a mismatch, and the moves of a mount that keeps its limit. For those,
// storeMount writes the root.
func sameLease(a, b fsm.Lease) bool {
	if a.Mount.Mismatch != "" && b.Mount.Mismatch != "" {
		a.Mount.Mismatch = b.Mount.Mismatch
	}
	if a.Mount.KeepsLimit {
		a.Branch = b.Branch
		a.LSN = b.LSN
		a.Mount.Next = b.Mount.Next
	}
	return leaseRecord(a) == leaseRecord(b)
}

// sameKept reports whether two states keep the same history.
func sameKept(a, b *fsm.State) bool {
	return slices.EqualFunc(a.Leases, b.Leases, sameLease) && slices.Equal(a.Points, b.Points) && a.Keep == b.Keep &&
		a.Retention == b.Retention && a.RetentionBytes == b.RetentionBytes && SameNamed(a, b)
}

// sameLineages reports whether two states have the same lineages, and the same main.
func sameLineages(a, b *fsm.State) bool {
	same := func(x, y fsm.Branch) bool { return x.Number == y.Number && x.Imported == y.Imported }
	return a.Main == b.Main && slices.EqualFunc(a.Branches, b.Branches, same)
}

// NeedsRoot reports whether a state differs from the saved one in something that a recovery must know.
func NeedsRoot(s, saved *fsm.State) bool {
	outline := Outline(s)
	// A recovery must not connect to a primary that a standby has replaced.
	moved := s.Follow.Kind != saved.Follow.Kind || (s.Follow.Kind != pg.KindPrimary && s.Follow.Conninfo != saved.Follow.Conninfo)
	// The address of a successor is attached after its lineage is committed.
	takenOver := s.TakeOvers.Epoch != saved.TakeOvers.Epoch || (s.TakeOvers.Epoch != 0 && s.Follow.Conninfo != saved.Follow.Conninfo)
	takenOver = takenOver || !reflect.DeepEqual(senderOf(s), senderOf(saved)) || !sameKeptFiles(s, saved)
	forked := len(s.Manifests) > 0 && !sameLineages(s, saved) // the first root comes with the first layers
	changed := !sameKept(s, saved) || (!sameSettings(s, saved) && (len(s.Manifests) > 0 || outline != ""))
	return (s.Main != 0 || outline != "") && (moved || takenOver || forked || changed || outline != Outline(saved))
}
