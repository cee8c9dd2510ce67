package retain

import (
	"fmt"
	"io"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Status is what everpage retention show prints.
type Status struct {
	Policy
	Branches []Horizon `json:"branches"`
	Costs    *Costs    `json:"costs,omitempty"` // nil for a branch
}

// Horizon tells where the history of a lineage begins.
type Horizon struct {
	Branch  uint32 `json:"branch"`
	Oldest  pg.LSN `json:"oldest_lsn"`
	Planned pg.LSN `json:"planned_lsn"`
	Applied pg.LSN `json:"horizon_lsn"`
	Target  pg.LSN `json:"target_lsn"`
	HeldBy  string `json:"held_by,omitempty"`
	Leases  uint32 `json:"leases"`
	Expired bool   `json:"expired,omitempty"`
}

// StatusOf converts a response.
func StatusOf(r *pb.RetentionResponse) Status {
	s := Status{Policy: PolicyOf(r.Seconds, r.WalBytes, r.Keep), Branches: []Horizon{}, Costs: costsOf(r, time.Now())}
	for _, b := range r.Branches {
		s.Branches = append(s.Branches, Horizon{
			Branch: b.Branch, Oldest: pg.LSN(b.OldestLsn), Planned: pg.LSN(b.PlannedLsn), Applied: pg.LSN(b.AppliedLsn), Target: pg.LSN(b.TargetLsn),
			HeldBy: b.HeldBy, Leases: b.Leases, Expired: b.Expired,
		})
	}
	return s
}

// BranchRows is a table of the horizons, with its heading. It is empty if there are no lineages.
func (s Status) BranchRows() [][]string {
	if len(s.Branches) == 0 {
		return nil
	}
	rows := [][]string{{"LINEAGE", "OLDEST LSN", "PLANNED HORIZON", "POSSIBLE HORIZON", "LEASES", "HELD BY"}}
	for _, b := range s.Branches {
		if b.Expired {
			rows = append(rows, []string{fmt.Sprint(b.Branch), "expired", "-", "-", fmt.Sprint(b.Leases), b.HeldBy})
			continue
		}
		rows = append(rows, []string{fmt.Sprint(b.Branch), b.Oldest.String(), b.Planned.String(), b.Target.String(), fmt.Sprint(b.Leases), b.HeldBy})
	}
	return rows
}

// Warn prints the warning of a response, if it has one.
func Warn(w io.Writer, text string) {
	if text != "" {
		fmt.Fprintln(w, "warning:", text)
	}
}
