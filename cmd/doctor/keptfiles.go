package doctor

import (
	"fmt"
	"path"
	"strings"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/keptfiles"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// This file checks the files of "everpage primary" that the WAL does not rebuild.

// maxHeldWAL is how much history a slot or the archiver may hold without a warning.
const maxHeldWAL = 4 << 30

func keptFiles(r *Report) (list []Fault) {
	for _, notice := range r.Status.Primary.Notices {
		list = append(list, noticeFault(notice, r.Status.Primary.View.GetHolder().GetName()))
	}
	for _, hold := range r.Status.Primary.Holds {
		if end := r.Status.GetFollow().GetReadableLsn(); end > hold.Lsn+maxHeldWAL {
			list = append(list, holdFault(hold, end-hold.Lsn))
		}
	}
	for _, m := range mountsOf(r) {
		if bytes := m.Report.GetUsage().GetUnloggedBytes(); m.isManaged() && bytes > keptfiles.MaxUnlogged {
			list = append(list, Fault{
				Fault: "a move to a spare would empty the unlogged tables", warning: true,
				Cause: fmt.Sprintf("they have %s, and a successor gets at most %s; after a shutdown, the spares wait for that machine for some minutes",
					size(uint64(bytes)), size(keptfiles.MaxUnlogged)),
				Cure: "truncate them, or run ALTER TABLE ... SET LOGGED",
			})
		}
	}
	return list
}

// noticeFault takes the name of the holder, which is HOST:DIR or empty.
func noticeFault(notice *pb.Notice, holder string) Fault {
	fault, cause, _ := strings.Cut(notice.Text, ": ")
	f := Fault{Fault: fault, Cause: cause}
	host, dir, isHeld := strings.Cut(holder, ":")
	switch {
	case notice.Path == "":
		f.Cure = "move those files out of the data directory"
	case notice.Path == keptfiles.NoticePath(keptfiles.NoticeReload):
		f.Cure = "correct that, and reload the server"
	case isHeld:
		f.Cure = fmt.Sprintf("once that is seen to, run on %s: rm %s", host, hint.Quote(path.Join(dir, "data", notice.Path)))
	default:
		f.Cure = `start "everpage primary"`
	}
	return f
}

func holdFault(hold *pb.WalHold, bytes uint64) Fault {
	if hold.Slot == "" {
		return Fault{
			Fault: "the archiver of the primary retains " + size(bytes) + " of WAL on the nodes", warning: true,
			Cause: "archive_command fails, or is too slow", Cure: "see pg_stat_archiver, and the log of the server",
		}
	}
	return Fault{
		Fault: "the replication slot " + hold.Slot + " retains " + size(bytes) + " of WAL on the nodes", warning: true,
		Cause: "its consumer lags, or has stopped",
		Cure:  "start the consumer, or on the primary: " + stream.DropSlotSQL(hold.Slot),
	}
}
