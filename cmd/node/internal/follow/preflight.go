package follow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/compute/inquiry"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file checks the prerequisites for attaching a primary. It changes neither the primary nor the cluster.

// Check is the result of checking one prerequisite for following a primary.
type Check struct{ Name, Level, Message, Remedy, Value, SQLState string }

// Preflight checks the prerequisites for following a primary.
func (a *Attacher) Preflight(ctx context.Context, conninfo string, kind pg.ServerKind) ([]Check, error) {
	st := a.control.view()
	if conninfo != st.Conninfo || kind != st.Kind { // one that an earlier release accepted stays usable
		if err := checkConninfo(conninfo, kind); err != nil {
			return nil, err
		}
	}
	slots, err := a.slots.all()
	if err != nil {
		return nil, err
	}
	if !st.Imported && len(slots) > a.opt.Direct { // only some nodes stream from the primary
		slots = nil
	}
	options := stream.PlanOptions{Connector: a.opt.Connector, Conninfo: conninfo, Kind: kind, Cluster: a.opt.SlotOwner, Imported: st.Imported}
	return preflight(ctx, a.opt, options, slots)
}

// ExistingSlots returns those of the source's replication slots that a server has. It needs an SQL connection.
func (a *Attacher) ExistingSlots(ctx context.Context, conninfo string) ([]stream.SlotStatus, error) {
	names, err := a.slots.all()
	if err != nil {
		return nil, err
	}
	hold, err := stream.HoldSlot(a.opt.SlotOwner)
	if err != nil {
		return nil, err
	}
	return querySlots(ctx, a.opt.Connector, target{Conninfo: conninfo}, append(names, hold))
}

// checkConninfo must precede the first connection to a server.
func checkConninfo(conninfo string, kind pg.ServerKind) error {
	if err := stream.CheckConninfo(conninfo); err != nil || kind == pg.KindPrimary {
		return err
	}
	return stream.CheckStandbyConninfo(conninfo)
}

// preflight is Preflight for a source with these node slots.
func preflight(ctx context.Context, opt *Options, options stream.PlanOptions, nodeSlots []string) ([]Check, error) {
	hold, err := (&Slots{owner: options.Cluster, archived: opt.archives}).hold()
	if err != nil {
		return nil, err
	}
	options.Node, options.Archives = opt.Node, len(hold) > 0
	plan, err := stream.PreflightWithSlots(ctx, options, slices.Concat(nodeSlots, hold))
	if err != nil {
		return nil, err
	}
	return append(checksOf(plan.Needs), diskCheck(opt, plan.DatabaseBytes)), nil
}

// senderCheckTimeout bounds the wait for a server that is paused.
const senderCheckTimeout = 3 * time.Second

// CheckSender checks the settings of the server of "everpage primary". It returns nothing if the mount is not connected or cannot
// ask its server, which the status and the capture of the configuration report.
func (f *Follower) CheckSender(ctx context.Context) []Check {
	if f.senderConn() == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, senderCheckTimeout)
	defer cancel()
	needs, err := inquiry.Remote(f.AskSender).Needs(ctx)
	if err != nil {
		return nil
	}
	return checksOf(needs)
}

func checksOf(needs []stream.Need) (checks []Check) {
	for _, n := range needs {
		level := cmp.Or(map[stream.NeedState]string{stream.Met: levelOK, stream.Missing: LevelError}[n.State], levelWarning)
		checks = append(checks, Check{
			Name: n.What, Level: level, Message: describeNeed(n), Remedy: strings.Join(n.Fix, "\n"), Value: n.Have, SQLState: n.SQLState,
		})
	}
	return checks
}

func describeNeed(n stream.Need) string {
	text := cmp.Or(n.Have, string(n.State))
	if n.Want != "" && n.State != stream.Met {
		text += ", requires " + n.Want
	}
	if n.Why != "" && n.State != stream.Met {
		text += ": " + n.Why
	}
	return text
}

// The levels of a preflight check.
const (
	levelOK      = "ok"
	levelWarning = "warning"
	LevelError   = "error"
)

// diskCheck compares the free disk space with the size of the base backup and the spool.
func diskCheck(opt *Options, database int64) Check {
	c := Check{Name: "disk", Level: levelWarning}
	space, err := disk.Free(opt.Data)
	if err != nil || database < 0 {
		c.Message = "the disk space required for the import is unknown"
		return c
	}
	free, need := int64(space), database+int64(opt.SpoolKeep)
	c.Message = fmt.Sprintf("the base backup is %s and the WAL spool holds up to %s; %s free in %s; history grows with the WAL",
		pg.PrettySize(database), pg.PrettySize(opt.SpoolKeep), pg.PrettySize(free), opt.Data)
	c.Level = levelOK
	if free < need { // only an estimate: pages are compressed, and the WAL rate is unknown
		c.Level, c.Remedy = levelWarning, fmt.Sprintf("free at least %s, or start the node with another --data directory", pg.PrettySize(need-free))
	}
	return c
}
