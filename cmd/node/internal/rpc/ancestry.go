package rpc

import (
	"everpage/cmd/internal/ancestry"
	"everpage/wal"
	"everpage/wal/pg"
)

// historyFile formats the history of the timeline at a position. On the timeline of a branch, it identifies that
// branch and its named ancestors.
func (p *pages) historyFile(h wal.History, branch uint32, at pg.LSN) []byte {
	state, nested := p.state(), ""
	for b := state.Named.Number(branch); b != nil && b.Timeline == h.Timeline; b = state.Named.Number(b.Parent) {
		fork := ancestry.Fork{Timeline: b.Timeline, LSN: b.Fork, Reason: ancestry.BranchReason(state.ID, b.Number)}
		if last := &h.Parents[len(h.Parents)-1]; last.Switch == b.Fork {
			last.Reason = fork.Reason + nested
			break
		}
		if b.Fork <= at {
			nested = fork.Nested() + nested
		}
	}
	return h.Format()
}
