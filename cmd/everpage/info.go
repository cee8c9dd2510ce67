package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/sourcelist"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

func newInfo(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "info",
		Short: "Show the recoverable range of each lineage, and any damage",
		Long: `Show, for each lineage, the range of LSNs and times that can be recovered, its horizon, its restore
points, how far the object store lags behind, and any gaps or damaged relations. After a failover,
the commits that the new primary lacks are listed.

The output ends with the retention policy and the result of the last "everpage prove". If the
cluster has several sources and --source is not set, a table of all of them follows.` + infoFromStoreHelp,
		Example: `  everpage info
  everpage info -o json
  everpage info --from-store s3://backups/everpage --store-key-file store.keys`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return g.withClient(cmd.Context(), func(ctx context.Context, c *pageapi.Client) error {
				return g.printSources(ctx, c, cmd.OutOrStdout(), sourcelist.Info, func(among amongSources) (detail, error) {
					return g.describeInfo(ctx, c, among)
				})
			})
		},
	}
}

func (g *globals) describeInfo(ctx context.Context, c *pageapi.Client, among amongSources) (detail, error) {
	info, err := sources.Info(ctx, c)
	if err != nil {
		return detail{}, err
	}
	v := infoView{Cluster: info.Cluster, Retention: info.Retention, Branches: []branchView{}, Notes: info.Notes, Proof: proofOf(info.Proof), amongSources: among}
	for _, b := range info.Branches {
		v.Branches = append(v.Branches, branchJSON(b))
	}
	return detail{v, func(w io.Writer) error { return printInfo(w, v, g.currentLabel(ctx)) }}, nil
}

type infoView struct {
	Cluster   string       `json:"cluster"`
	Retention string       `json:"retention"`
	Branches  []branchView `json:"branches"`
	Notes     []string     `json:"notes,omitempty"`
	Proof     *proofView   `json:"proof,omitempty"` // the newest
	amongSources
}

type branchView struct {
	Number           uint32            `json:"number"`
	Alias            string            `json:"alias,omitempty"`
	Major            uint32            `json:"major"`
	SystemIdentifier string            `json:"system_identifier"`
	Timeline         uint32            `json:"timeline"`
	Oldest           pg.LSN            `json:"oldest_lsn"`
	Newest           pg.LSN            `json:"newest_lsn"`
	OldestTime       string            `json:"oldest_time,omitempty"`
	NewestTime       string            `json:"newest_time,omitempty"`
	Planned          pg.LSN            `json:"planned_lsn"`
	Horizon          pg.LSN            `json:"horizon_lsn"`
	Backup           *lagView          `json:"backup,omitempty"`
	LocalBytes       uint64            `json:"local_bytes"`    // of the node that was asked
	RestorePoints    []pointView       `json:"restore_points"` // the newest ones, oldest first
	Holes            []string          `json:"holes"`
	Unproven         []string          `json:"unproven"`
	Damaged          []damagedRelation `json:"damaged"`
	Uninspected      uint32            `json:"uninspected_shards,omitempty"` // shards that Damaged does not cover
	Losses           []string          `json:"losses,omitempty"`             // shards without a replica

	DeletedHours uint32 `json:"deleted_in_hours,omitempty"`
	Expired      bool   `json:"expired,omitempty"` // only its kept points can be read

	Parent      uint32     `json:"parent,omitempty"`
	Fork        pg.LSN     `json:"fork_lsn,omitempty"`
	Left        pg.LSN     `json:"left_lsn,omitempty"`
	LostCount   *uint64    `json:"lost_count,omitempty"`
	LostCommits []lostView `json:"lost_commits,omitempty"`
}

// lostView is a commit that main does not have since the primary failed over.
type lostView struct {
	XID  uint32 `json:"xid"`
	Time string `json:"time"`
	LSN  pg.LSN `json:"lsn"`
}

// lagView is how far the store is behind, and what it gives back alone.
type lagView struct {
	Oldest         pg.LSN  `json:"oldest_lsn"`
	Newest         pg.LSN  `json:"newest_lsn"`
	Lag            uint64  `json:"lag_bytes"`
	LagSeconds     float64 `json:"lag_seconds"`
	Archive        uint64  `json:"archive_lag_bytes"`
	ArchiveSeconds float64 `json:"archive_lag_seconds"`
	Bytes          uint64  `json:"bytes"`
}

// pointView is a restore point.
type pointView struct {
	Name string `json:"name"`
	Time string `json:"time"`
	LSN  pg.LSN `json:"lsn"`
}

// behindText is a lag for people.
func behindText(bytes uint64, seconds float64) string {
	if seconds < 0.05 {
		return values.Size(bytes) + " behind"
	}
	return fmt.Sprintf("%s and %.1f s behind", values.Size(bytes), seconds)
}

func branchJSON(b *pb.BranchInfo) branchView {
	v := branchView{
		Number:           b.Number,
		Alias:            b.Alias,
		Major:            b.Major,
		SystemIdentifier: strconv.FormatUint(b.SystemIdentifier, 10),
		Timeline:         b.Timeline,
		Oldest:           pg.LSN(b.OldestLsn),
		Newest:           pg.LSN(b.NewestLsn),
		Planned:          pg.LSN(b.PlannedLsn),
		Horizon:          pg.LSN(b.HorizonLsn),
		Holes:            append([]string{}, b.Holes...),
		Damaged:          damagedRelations(b.Damaged),
		Uninspected:      b.UninspectedShards,
		Unproven:         append([]string{}, b.Unproven...),
	}
	v.RestorePoints = []pointView{}
	for _, p := range b.RestorePoints {
		v.RestorePoints = append(v.RestorePoints, pointView{pg.Text(string(p.Name)), values.Time(pg.Timestamp(p.TimeUs)), pg.LSN(p.Lsn)})
	}
	v.Parent, v.Fork, v.Left = b.Parent, pg.LSN(b.ForkLsn), pg.LSN(b.LeftLsn)
	if v.Left != 0 {
		v.LostCount = &b.LostCount
	}
	for _, c := range b.Lost {
		v.LostCommits = append(v.LostCommits, lostView{XID: c.Xid, Time: values.Time(pg.Timestamp(c.TimeUs)), LSN: pg.LSN(c.Lsn)})
	}
	v.LocalBytes, v.DeletedHours = b.LocalBytes, b.DroppedHours
	v.Expired = b.Expired
	v.Losses = b.Losses
	if b.BackedUp {
		v.Backup = &lagView{
			pg.LSN(b.StoreOldestLsn),
			pg.LSN(b.StoreNewestLsn),
			b.BackupLagBytes,
			b.BackupLagSeconds,
			b.ArchiveLagBytes,
			b.ArchiveLagSeconds,
			b.StoreBytes,
		}
	}
	if b.OldestTimeUs != nil {
		v.OldestTime = values.Time(pg.Timestamp(*b.OldestTimeUs))
	}
	if b.NewestTimeUs != nil {
		v.NewestTime = values.Time(pg.Timestamp(*b.NewestTimeUs))
	}
	return v
}

func (v *lagView) storedText() string {
	if v.Newest == 0 {
		return fmt.Sprintf("no complete backup is known, %s of pages", values.Size(v.Bytes))
	}
	return fmt.Sprintf("%s to %s, %s of pages", v.Oldest, v.Newest, values.Size(v.Bytes))
}

// rangeRows shows the range of a lineage, and calls it recoverable only if no shard is lost.
func (b *branchView) rangeRows(source string) [][]string {
	from := b.Oldest.String() + "  " + b.OldestTime
	to := b.Newest.String() + "  " + b.NewestTime
	if len(b.Losses) == 0 {
		return [][]string{{"recoverable from", from}, {"recoverable to", to}}
	}
	rows := [][]string{{"recorded from", from}, {"recorded to", to}}
	for _, loss := range b.Losses {
		rows = append(rows, []string{"unreadable", loss + hint.For(source, `; run "everpage doctor" for the remedy`)})
	}
	return rows
}

func printInfo(w io.Writer, v infoView, current string) error {
	if len(v.Branches) > 1 {
		if err := printTree(w, v.Branches); err != nil {
			return err
		}
	}
	if len(v.Branches) == 0 {
		what := "cluster " + v.Cluster
		if v.Source != "" {
			what = "source " + v.Source
		}
		_, err := fmt.Fprintln(w, what, hint.For(v.Source, `has no history yet; run "everpage attach CONNINFO" to attach a primary`))
		return err
	}
	for _, b := range v.Branches {
		if b.Expired && b.DeletedHours == 0 { // the tree shows it
			continue
		}
		name := strconv.Itoa(int(b.Number))
		if b.Alias != "" {
			name += " (" + current + ")"
		}
		rows := [][]string{
			{"lineage", name},
			{"server", fmt.Sprintf("PostgreSQL %d, system identifier %s, timeline %d", b.Major, b.SystemIdentifier, b.Timeline)},
		}
		rows = append(rows, b.rangeRows(v.Source)...)
		if b.Horizon != 0 || b.Planned != 0 {
			text := b.Horizon.String()
			if b.Planned > b.Horizon {
				text += ", advancing to " + b.Planned.String()
			}
			rows = append(rows, []string{"horizon", text})
		}
		if b.Parent != 0 {
			rows = append(rows, []string{"forked from", fmt.Sprintf("lineage %d at %s", b.Parent, b.Fork)})
		}
		if b.Left != 0 {
			rows = append(rows, []string{"diverged from main", fmt.Sprintf("at %s; %d later commits exist only on this lineage", b.Left, *b.LostCount)})
		}
		rows = append(rows, []string{"on this node", values.Size(b.LocalBytes)})
		if k := b.Backup; k != nil {
			rows = append(rows, []string{"in the object store", k.storedText()},
				[]string{"page upload", behindText(k.Lag, k.LagSeconds)}, []string{"WAL archive", behindText(k.Archive, k.ArchiveSeconds)})
		}
		if b.DeletedHours > 0 {
			text := fmt.Sprintf(`data is removed in %d hours; "everpage history undrop %d" cancels the deletion`, b.DeletedHours, b.Number)
			rows = append(rows, []string{"deleted", hint.For(v.Source, text)})
		}
		if n := len(b.RestorePoints); n > 0 {
			last := b.RestorePoints[n-1]
			rows = append(rows, []string{"restore points", fmt.Sprintf("%d, the latest is %s at %s", n, last.Name, last.Time)})
		}
		for _, h := range b.Holes {
			rows = append(rows, []string{"gap", h})
		}
		for _, u := range b.Unproven {
			rows = append(rows, []string{"unproven", u})
		}
		if err := columns(w, rows...); err != nil {
			return err
		}
		if err := printDamaged(w, b.Damaged, b.Uninspected); err != nil {
			return err
		}
		if err := printLost(w, b); err != nil {
			return err
		}
	}
	if v.Retention != "" {
		fmt.Fprintln(w, "retention: "+v.Retention)
	}
	if v.Proof != nil {
		fmt.Fprintln(w, v.Proof.String())
	}
	for _, note := range v.Notes {
		fmt.Fprintln(w, note)
	}
	return nil
}

// printTree draws which lineage forked off which, and what each has.
func printTree(w io.Writer, list []branchView) error {
	rows := [][]string{{"LINEAGE", "FORKED AT", "FROM", "TO"}}
	var add func(parent uint32, indent string)
	add = func(parent uint32, indent string) {
		for _, b := range list {
			if b.Parent != parent {
				continue
			}
			name, fork, from := indent+strconv.Itoa(int(b.Number)), "", b.OldestTime
			if b.Alias != "" {
				name += " (" + b.Alias + ")"
			}
			if parent != 0 {
				fork, from = b.Fork.String(), "the fork"
			}
			if b.Expired {
				from = "expired"
			}
			rows = append(rows, []string{name, fork, from, b.NewestTime})
			add(b.Number, indent+"  ")
		}
	}
	add(0, "")
	if err := columns(w, rows...); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w)
	return err
}

// printLost lists the commits that an asynchronous failover left behind.
func printLost(w io.Writer, b branchView) error {
	if len(b.LostCommits) == 0 {
		return nil
	}
	rows := [][]string{{"LOST XID", "COMMITTED", "LSN"}}
	for _, c := range b.LostCommits {
		rows = append(rows, []string{strconv.FormatUint(uint64(c.XID), 10), c.Time, c.LSN.String()})
	}
	if err := columns(w, rows...); err != nil {
		return err
	}
	if more := *b.LostCount - uint64(len(b.LostCommits)); more > 0 {
		_, err := fmt.Fprintf(w, "and %d more\n", more)
		return err
	}
	return nil
}
