package doctor

import (
	"fmt"
	"slices"
	"strings"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file checks the agents of "everpage primary".

func hasAgents(r *Report) bool { return r.Status.GetPrimary() != nil }

func isManaged(r *Report) bool {
	return r.Status.GetPrimary().GetView().GetPhase() == pb.PrimaryView_PHASE_MANAGED
}

// sendsWAL reports whether the primary's mount sends the WAL, so that the nodes have neither a login nor slots there.
func sendsWAL(r *Report) bool { return r.Status.GetPrimary().GetSendsWal() }

func usesSlots(r *Report) bool { return !sendsWAL(r) }

// pausedPrimary replaces the advice for a server that does not respond, which is to restore it.
func pausedPrimary() Fault {
	return Fault{
		outage: outage{of: thePrimary},

		Fault: "the database is paused", Cause: "the nodes cannot confirm the primary lock without a leader",
		Cure: "bring back a majority of the nodes; the server then continues by itself",
	}
}

func failover(r *Report) (list []Fault) {
	view := r.Status.Primary.View
	for _, spare := range view.Spares {
		switch {
		case spare.Forgotten:
			list = append(list, Fault{
				Fault: "the history lacks the commits of the server on " + spare.Name,
				Cause: "the nodes were recovered from an object store that had not recorded its take-over",
				Cure:  `its directory keeps the WAL of those commits; to make it a spare again, restart "everpage primary" there`,
			})
		case spare.Problem != "":
			list = append(list, Fault{
				Fault: "the spare " + spare.Name + " could not take over", Cause: spare.Problem, Cure: "correct that on its machine; it checks again by itself",
			})
		}
	}
	if view.Phase != pb.PrimaryView_PHASE_MANAGED {
		return list
	}
	const startAgent = `start "everpage primary", or read its log if it is running`
	hasSpare := slices.ContainsFunc(view.Spares, func(spare *pb.PrimaryCopy) bool { return spare.Problem == "" })
	if r.Status.Primary.Suspended {
		list = append(list, Fault{
			Fault: "failover is suspended, so no spare takes over by itself", Cause: "an administrator has suspended it",
			Cure: "after the maintenance: everpage history fail-over --cancel", warning: view.Holder != nil,
		})
	}
	if part := r.Status.Primary.SilentPart; part != "" {
		list = append(list, Fault{
			Fault: "the primary does not respond", Cause: "the " + part + " on " + view.Holder.GetName() + " has been silent for some seconds",
			Cure: "examine that machine; if the silence lasts, a spare takes over", warning: hasSpare,
		})
	}
	if level := r.Status.Primary.OverriddenWalLevel; level != "" {
		list = append(list, Fault{
			Fault: "the server runs with wal_level = " + level + ", although its configuration says minimal",
			Cause: "with minimal, the nodes would not get the contents of new tables",
			Cure:  fmt.Sprintf(`run "ALTER SYSTEM SET wal_level = %s"; this warning ends when the server starts the next time`, level), warning: true,
		})
	}
	switch {
	case len(view.Awaited) > 0:
		return append(list, Fault{
			Fault: "no primary is running, because the recovered nodes wait for " + strings.Join(view.Awaited, ", "),
			Cause: "the object store may have missed a failover, and only that machine would have the later commits",
			Cure:  `start "everpage primary" there with a new token; if the machine is lost, run: everpage history resume`,
		})
	case view.Holder == nil && view.Refusal != "":
		return append(list, Fault{
			Fault: "no primary is running, and no spare may take over", Cause: view.Refusal,
			Cure: `bring back what is missing; the command on the old primary's machine can resume it after a pause or a clean shutdown`,
		})
	case view.Holder == nil && r.Status.Primary.Suspended:
		return append(list, Fault{
			Fault: "no primary is running", Cause: "failover is suspended",
			Cure: `start "everpage primary" on the primary's machine, or let a spare take over once: everpage history fail-over`,
		})
	case view.Holder == nil:
		return append(list, Fault{Fault: "no primary is running", Cause: "no agent has the primary lock", Cure: startAgent, warning: hasSpare})
	case view.Refusal != "":
		return append(list, Fault{
			Fault: "no spare could take over if the primary failed now", Cause: view.Refusal, Cure: "correct that, and keep the primary running until then",
		})
	case len(view.Spares) == 0:
		return append(list, Fault{
			Fault: "the database stops if its machine fails", Cause: "there is no spare for " + view.Holder.Name,
			Cure: `run the same "everpage primary" on another machine`, Risk: riskNoSpare, warning: true,
		})
	}
	return list
}
