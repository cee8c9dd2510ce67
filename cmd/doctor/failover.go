package doctor

import (
	"fmt"
	"net"
	"slices"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// This file checks the copies of "everpage primary".

func hasCopies(r *Report) bool { return r.Status.GetPrimary() != nil }

func isManaged(r *Report) bool {
	return r.Status.GetPrimary().GetView().GetPhase() == pb.PrimaryView_PHASE_MANAGED
}

// pausedPrimary replaces the advice for a server that does not respond, which is to restore it.
func pausedPrimary() Fault {
	return Fault{
		outage: outage{of: thePrimary},

		Fault: "the database is paused", Cause: "the nodes cannot confirm the primary lock without a leader",
		Cure: "bring back a majority of the nodes; the server then continues by itself",
	}
}

// tlsFaults reports keys that a successor would lack, because they are in a directory that is about to be deleted.
func tlsFaults(r *Report) (list []Fault) {
	for _, c := range r.Primary {
		if c.Name == stream.NeedKeyOutside {
			list = append(list, Fault{
				Fault: "a failover would turn TLS off", Cause: "ssl_key_file is " + c.Message + ", and private keys are never copied",
				Cure: "put the key and the certificate on each machine, outside of the directory of the command, and set their absolute paths",
			})
		}
	}
	return list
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
	list = append(list, tlsFaults(r)...)
	const startCopy = `start "everpage primary", or read its log if it is running`
	hasSpare := slices.ContainsFunc(view.Spares, func(spare *pb.PrimaryCopy) bool { return spare.Problem == "" })
	switch {
	case view.Holder == nil && view.Refusal != "":
		return append(list, Fault{
			Fault: "no primary is running, and no spare may take over", Cause: view.Refusal,
			Cure: `bring back what is missing; the command on the old primary's machine can resume it after a pause or a clean shutdown`,
		})
	case view.Holder == nil:
		return append(list, Fault{Fault: "no primary is running", Cause: "no copy has the primary lock", Cure: startCopy, warning: hasSpare})
	case view.NeedsAttach:
		return append(list, Fault{
			Fault: "commits wait, because the recovered nodes do not stream", Cause: "the object store does not have the password of their role",
			Cure: attachRecovered(view.Holder.Address),
		})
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

// attachRecovered is the cure if the holder does not know the password either.
func attachRecovered(address string) string {
	host, port, _ := net.SplitHostPort(address) // the nodes have checked it
	return fmt.Sprintf(`if that lasts, run "SET synchronous_commit = local; ALTER ROLE everpage PASSWORD '...'" on the primary, and then: `+
		`everpage attach "host=%s port=%s user=everpage" --password-file FILE`, host, port)
}
