package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"everpage/cmd/doctor"
	"everpage/cmd/everpage/internal/sourcelist"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newStatus(g *globals) *cobra.Command {
	var watch bool
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the recoverable times, the nodes and the replication lag",
		Long: `Show the times from and to which you can recover, the nodes and their resource usage, the attached
primary, the progress of the initial import, how far the readable history lags behind the primary,
the active leases and mounts, and any warnings. The times are those of the first and the last commit
in the current history. With -o json, the output has the position of each stage of WAL ingest.

If the cluster has several sources and --source is not set, a table of all of them follows.

For earlier histories, gaps and damage, use "everpage info". To diagnose a problem, use
"everpage doctor".`,
		Example: `  everpage status
  everpage status --watch`,
		Args: cobra.NoArgs,
		RunE: g.connected(func(cmd *cobra.Command, _ []string, client *pageapi.Client) error {
			if !watch {
				return g.status(cmd.Context(), client, cmd.OutOrStdout())
			}
			tick := time.NewTicker(time.Second)
			defer tick.Stop()
			for {
				if g.output == "table" {
					fmt.Fprint(cmd.OutOrStdout(), "\033[H\033[2J")
				}
				if err := g.status(cmd.Context(), client, cmd.OutOrStdout()); err != nil {
					return err
				}
				select {
				case <-cmd.Context().Done():
					return nil
				case <-tick.C:
				}
			}
		}),
	}
	c.Flags().BoolVar(&watch, "watch", false, "refresh every second until interrupted")
	return c
}

func (g *globals) status(ctx context.Context, client *pageapi.Client, w io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	return g.printSources(ctx, client, w, sourcelist.Status, func(among amongSources) (detail, error) {
		admin, address, err := client.Admin(ctx)
		if err != nil {
			return detail{}, err
		}
		var recoverable recoverableView
		var asking sync.WaitGroup // both calls wait for nodes that are down
		asking.Go(func() { recoverable = askRecoverable(ctx, admin, cmp.Or(among.Source, pageapi.DefaultSource)) })
		st, err := admin.Status(ctx, &pb.StatusRequest{})
		asking.Wait()
		if err != nil {
			return detail{}, pageapi.CallError(address, err)
		}
		v := statusJSON(st)
		v.amongSources = among
		v.Recoverable = recoverable
		v.ObjectStore = recoverable.store
		v.Recoverable.PagesLost = pagesLost(st)
		v.Recoverable.addUnreachable(ctx, admin, st)
		return detail{v, func(w io.Writer) error {
			if err := columns(w, v.Recoverable.rows(st.Follow, among.Source)...); err != nil {
				return err
			}
			fmt.Fprintln(w)
			return printStatus(w, st, among.Source)
		}}, nil
	})
}

// statusView is status in JSON: LSNs as PostgreSQL prints them.
type statusView struct {
	Cluster string           `json:"cluster"`
	Nodes   []statusNodeView `json:"nodes"`
	Follow  followView       `json:"follow"`
	Leases  []leaseView      `json:"leases,omitempty"`
	Agents  *agentsView      `json:"managed_primary,omitempty"`

	Replicas uint32            `json:"replicas"`          // that each shard should have
	Feeders  map[string]string `json:"feeders,omitempty"` // by the name of the node that they feed

	Recoverable recoverableView  `json:"recoverable"`
	ObjectStore *objectStoreView `json:"object_store,omitempty"`
	amongSources
}

type statusNodeView struct {
	*pb.NodeStatus
	Condition string `json:"condition"`
}

// The conditions of a node. They appear in JSON.
const (
	nodeUp          = "up"
	nodeSilent      = "not responding" // the cluster takes it for alive, as for some seconds after a crash or a pause
	nodeUnreachable = "unreachable"
)

// hasReported tells whether the status has a node's own figures, and not only what the cluster knows about it.
func hasReported(n *pb.NodeStatus) bool { return n.Version != "" }

func conditionOf(n *pb.NodeStatus) string {
	switch {
	case !n.Alive:
		return nodeUnreachable
	case !hasReported(n):
		return nodeSilent
	}
	return nodeUp
}

type leaseView struct {
	ID      uint64    `json:"id"`
	Branch  uint32    `json:"branch"`
	LSN     pg.LSN    `json:"lsn"`
	Holder  string    `json:"holder,omitempty"`
	Owner   string    `json:"owner,omitempty"`
	Moment  bool      `json:"moment"`
	Expires time.Time `json:"expires,omitzero"`

	Mount *leaseMountView `json:"mount,omitempty"`
}

func leasesJSON(st *pb.StatusResponse) (list []leaseView) {
	for _, l := range st.Leases {
		v := leaseView{ID: l.Lease, Branch: l.Branch, LSN: pg.LSN(l.Lsn), Holder: l.Holder, Owner: l.Owner, Moment: l.Moment}
		v.Mount = leaseMountJSON(l.Mount)
		if l.ExpiresUs != 0 {
			v.Expires = pg.Timestamp(l.ExpiresUs).Time()
		}
		list = append(list, v)
	}
	return list
}

// leaseKeeps tells what a lease holds back.
func leaseKeeps(moment bool) string {
	if moment {
		return "one version of each page"
	}
	return "all later history"
}

func leaseText(l leaseView) string {
	text := fmt.Sprintf("at %s of lineage %d, keeps %s", l.LSN, l.Branch, leaseKeeps(l.Moment))
	if !l.Expires.IsZero() {
		text += ", until " + l.Expires.Local().Format("2006-01-02 15:04")
	}
	if l.Holder != "" {
		text += ", for " + l.Holder
	}
	if l.Owner != "" {
		text += ", owner " + l.Owner
	}
	return text
}

// leaseRows returns the lines of status on leases. Several replaced primaries share one.
func leaseRows(leases []leaseView) (rows [][]string) {
	isReplaced := func(l leaseView) bool { return l.Mount != nil && l.Mount.Superseded }
	others := slices.DeleteFunc(slices.Clone(leases), isReplaced)
	if n := len(leases) - len(others); n > 1 {
		leases = others
		text := fmt.Sprintf(`%d mounted primaries were taken over, but their pages are still retained; "everpage doctor" shows how to free them`, n)
		rows = append(rows, []string{"leases", text})
	}
	for _, l := range leases {
		rows = append(rows, []string{fmt.Sprint("lease ", l.ID), leaseText(l)})
		if l.Mount != nil {
			rows = append(rows, []string{"mounted " + l.Mount.Role, l.Mount.text(l.Holder)})
			rows = append(rows, l.Mount.usageRows()...)
		}
	}
	return rows
}

type followView struct {
	State            string   `json:"state"`
	Message          string   `json:"message,omitempty"`
	Primary          string   `json:"primary,omitempty"`
	Major            uint32   `json:"major,omitempty"`
	SystemIdentifier string   `json:"system_identifier,omitempty"`
	Timeline         uint32   `json:"timeline,omitempty"`
	Slot             string   `json:"slot,omitempty"`
	Primary_         pg.LSN   `json:"primary_lsn"`
	Received         pg.LSN   `json:"received_lsn"`
	Durable          pg.LSN   `json:"durable_lsn"`
	Readable         pg.LSN   `json:"readable_lsn"`
	Stored           pg.LSN   `json:"stored_lsn"`
	Consistent       pg.LSN   `json:"consistent_lsn"`
	ImportDone       uint64   `json:"import_bytes_done,omitempty"`
	ImportTotal      uint64   `json:"import_bytes_total,omitempty"`
	Records          uint64   `json:"records"`
	Rate             float64  `json:"wal_bytes_per_second"`
	Warnings         []string `json:"warnings"`

	Kind       string            `json:"kind,omitempty"`
	Standby    *pb.StandbyStatus `json:"standby,omitempty"`
	LastCommit time.Time         `json:"last_commit,omitzero"`

	TakeOver   *pb.PendingTakeOver `json:"take_over,omitempty"`
	LeftBehind []*pb.LeftBehind    `json:"left_behind,omitempty"`
}

func statusJSON(st *pb.StatusResponse) statusView {
	f := st.Follow
	v := followView{
		State: f.State, Message: f.Message, Primary: f.Primary, Major: f.Major, Timeline: f.Timeline, Slot: f.Slot,
		Primary_: pg.LSN(f.PrimaryLsn), Received: pg.LSN(f.ReceivedLsn), Durable: pg.LSN(f.DurableLsn), Readable: pg.LSN(f.ReadableLsn),
		Stored: pg.LSN(f.StoredLsn), Consistent: pg.LSN(f.ConsistentLsn), ImportDone: f.ImportBytesDone, ImportTotal: f.ImportBytesTotal,
		Records: f.Records, Rate: f.WalBytesPerSecond, Warnings: append([]string{}, f.Warnings...), Kind: f.Kind, Standby: f.Standby,
		TakeOver: f.TakeOver, LeftBehind: f.LeftBehind,
	}
	if f.LastCommitUs != 0 {
		v.LastCommit = time.UnixMicro(f.LastCommitUs).UTC()
	}
	if f.SystemIdentifier != 0 {
		v.SystemIdentifier = strconv.FormatUint(f.SystemIdentifier, 10)
	}
	nodes := []statusNodeView{}
	for _, n := range st.Nodes {
		nodes = append(nodes, statusNodeView{n, conditionOf(n)})
	}
	return statusView{
		Cluster: st.Cluster, Nodes: nodes, Follow: v, Leases: leasesJSON(st), Agents: agentsJSON(st.Primary), Replicas: st.Replicas, Feeders: feedersOf(st.Nodes),
	}
}

func feedersOf(nodes []*pb.NodeStatus) map[string]string {
	feeders := map[string]string{}
	for _, n := range nodes {
		if feeder := doctor.Feeder(nodes, n); feeder != "" {
			feeders[n.Name] = feeder
		}
	}
	return feeders
}

func printNodeUsage(w io.Writer, nodes []*pb.NodeStatus) error {
	rows := [][]string{{"NODE", "ADDRESS", "VERSION", "UPTIME", "PAGE STORE", "WAL", "DISK FREE", "MEMORY", "CONDITION"}}
	for _, n := range nodes {
		if !hasReported(n) {
			rows = append(rows, []string{n.Name, n.Address, "-", "-", "-", "-", "-", "-", conditionOf(n)})
			continue
		}
		rows = append(rows, []string{
			n.Name,
			n.Address,
			n.Version,
			(time.Duration(n.UptimeSeconds) * time.Second).String(),
			values.Size(n.StoreBytes),
			values.Size(n.SpoolBytes),
			values.Size(n.DiskFreeBytes),
			values.Size(n.RssBytes),
			conditionOf(n),
		})
	}
	return columns(w, rows...)
}

func printStatus(w io.Writer, st *pb.StatusResponse, source string) error {
	if err := printNodeUsage(w, st.Nodes); err != nil {
		return err
	}
	f := st.Follow
	fmt.Fprintln(w)
	for _, n := range st.Nodes {
		for _, text := range []string{collectingText(n.Collecting), localHistoryText(n.LocalHistory), budgetText(n.Budget)} {
			if text != "" {
				fmt.Fprintf(w, "%s %s\n", n.Name, text)
			}
		}
	}
	rows := [][]string{{"cluster", st.Cluster}}
	add := func(name, value string) {
		if value != "" && value != "0" && value != "0/0" {
			rows = append(rows, []string{name, value})
		}
	}
	add("source", source)
	add("state", f.State)
	for line := range strings.SplitSeq(f.Message, "\n") {
		add("", line)
	}
	if doctor.ReadOnly(st) {
		add("", "read-only: the node writes nothing to the object store, and does not contact the primary")
	} else if _, pending := doctor.PendingAttach(st); pending.GetSubject() == doctor.DeferredByRecovery {
		add("hint", hint.For(source, `the recovery has left the primary alone; "everpage doctor" says how to attach it`))
	} else if pending != nil {
		add("hint", hint.For(source, "the setting "+pending.Subject+` is not applied yet; "everpage doctor" says why`))
	} else if f.State == "detached" && f.Primary == "" {
		add("hint", hint.For(source, `run "everpage attach CONNINFO" to attach a primary`))
	}
	server := "primary"
	if f.Standby != nil {
		server = "standby"
	}
	if pg.ServerKind(f.Kind) == pg.KindReplay {
		add("history", "imported from a backup and its archive")
	} else {
		add(server, f.Primary)
	}
	if f.Standby != nil {
		add("standby's WAL source", doctor.StandbySupply(f.Standby))
	}
	if f.Kind != "" && f.ConsistentLsn != 0 {
		add("last commit", doctor.LastCommit(f, time.Now()))
	}
	if f.Major != 0 {
		add("server", fmt.Sprintf("PostgreSQL %d, system identifier %d, timeline %d", f.Major, f.SystemIdentifier, f.Timeline))
	}
	if f.GetFeeder() == "" {
		add("slot", f.Slot)
	}
	lsn := func(name string, at uint64) {
		text := pg.LSN(at).String()
		if at != 0 && f.PrimaryLsn > at {
			text += fmt.Sprintf("  (%s behind)", values.Size(f.PrimaryLsn-at))
		}
		add(name, text)
	}
	lsn(server+" at", f.PrimaryLsn)
	lsn("readable", f.ReadableLsn)
	if f.ImportBytesTotal > 0 && f.ConsistentLsn == 0 {
		add("imported", fmt.Sprintf("%s of %s", values.Size(f.ImportBytesDone), values.Size(f.ImportBytesTotal)))
	}
	rows = append(rows, agentsJSON(st.Primary).rows()...)
	rows = append(rows, leaseRows(leasesJSON(st))...)
	// The warnings of nodes repeat the message on one line, including the advice that follows its first line.
	_, advice, hasAdvice := strings.Cut(f.Message, "\n")
	for _, warning := range f.Warnings {
		if hasAdvice {
			warning = strings.TrimSuffix(warning, "; "+advice)
		}
		add("warning", warning)
	}
	return columns(w, rows...)
}

// localHistoryText tells which history is on a node's disk; "" if all of it is, and stays.
func localHistoryText(h *pb.LocalHistory) string {
	if h.GetStartLsn() == 0 {
		return ""
	}
	text := "has the history from " + pg.LSN(h.StartLsn).String()
	if h.StartTimeUs != 0 {
		text += " (" + values.Time(pg.TimestampOf(time.UnixMicro(h.StartTimeUs))) + ")"
	}
	text += " on its disk; older versions are read from the object store"
	if h.Error != "" {
		text += "; cannot remove old versions: " + h.Error
	}
	return text
}

// budgetText tells how a node keeps to its disk budget; "" without one.
func budgetText(b *pb.DiskBudget) string {
	if b.GetBytes() == 0 {
		return ""
	}
	text := fmt.Sprintf("uses %s of its disk budget of %s; %d chunks are read from the object store; since startup, %d were evicted and %d downloaded again",
		values.Size(b.UsedBytes), values.Size(b.Bytes), b.EvictedChunks, b.Evictions, b.Fills)
	if b.Error != "" {
		text += "; cannot stay within the budget: " + b.Error
	}
	return text
}

// collectingText tells how collection below the horizon goes on a node; "" where there was none.
func collectingText(c *pb.Collecting) string {
	at := pg.LSN(c.GetHorizonLsn())
	switch {
	case c.GetError() != "":
		return "could not run garbage collection: " + c.Error
	case c.GetRunning():
		return fmt.Sprintf("is running garbage collection on lineage %d below %s: %s scanned, %s removed", c.Branch, at, values.Size(c.SeenBytes), values.Size(c.GoneBytes))
	case c.GetPasses() > 0:
		return fmt.Sprintf("completed garbage collection below %s: %s removed, %s in %d passes since startup", at, values.Size(c.GoneBytes), values.Size(c.TotalGoneBytes), c.Passes)
	}
	return ""
}
