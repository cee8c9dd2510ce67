package backupimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"everpage/cmd/compute/replay"
	"everpage/cmd/internal/sources"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// occupiedError is a refusal that does not apply to a new source.
type occupiedError string

func (e occupiedError) Error() string { return string(e) }

const (
	errOccupied      occupiedError = "the source already has a history"
	errOtherSystem                 = errOccupied + ", of a different database system"
	errEarlier                     = errOccupied + ", which cannot be extended back to this backup"
	errLater                       = errOccupied + ", which ends before this backup"
	errOtherTimeline               = errOccupied + ", which has left this timeline"
)

func (j *job) hasSource(name string) bool {
	return slices.ContainsFunc(j.sources, func(s *pb.SourceStatus) bool { return s.Name == name })
}

func (j *job) unusedSource() string {
	name := "imported"
	for i := 2; name == j.Source || j.hasSource(name); i++ {
		name = fmt.Sprint("imported", i)
	}
	return name
}

// survey reads the state of the source, and refuses one that an import cannot fill. The node checks again on attach.
func (j *job) survey(ctx context.Context) (err error) {
	if j.sources, err = sources.List(ctx, j.Cluster); err != nil {
		return err
	}
	if !j.hasSource(j.Source) {
		_, err = j.refresh(ctx, j.Cluster)
		return err
	}
	// A node takes a moment to notice that an import was killed.
	for deadline := time.Now().Add(3 * time.Second); ; {
		st, err := j.refresh(ctx, j.Client)
		if err == nil {
			j.history, err = j.mainLineage(ctx)
		}
		switch f := st.GetFollow(); {
		case err != nil:
			return err
		case f.Kind != string(pg.KindReplay) && (j.history != nil || f.State != "detached"):
			return errOccupied
		case f.State != "streaming" || f.Message != "": // it has a message if the WAL comes from another node
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("another import into source %q is running on %s", j.Source, f.Primary)
		}
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// mainLineage returns nil if the source has no readable history.
func (j *job) mainLineage(ctx context.Context) (*pb.BranchInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, j.Timeout)
	defer cancel()
	info, err := sources.Info(ctx, j.Client)
	list := info.GetBranches()
	i := slices.IndexFunc(list, func(b *pb.BranchInfo) bool { return b.Alias == "main" && b.DroppedHours == 0 && b.OldestLsn != 0 })
	if i < 0 {
		return nil, err
	}
	return list[i], nil
}

// checkRelay verifies that the caller may attach a replay, and that the nodes can connect to it.
func (j *job) checkRelay(ctx context.Context) error {
	const remedy = "specify an address of this machine that all nodes can reach with --listen"
	for _, n := range j.status.Load().Nodes {
		host, _, _ := net.SplitHostPort(n.Address)
		if c, err := net.ListenPacket("udp", net.JoinHostPort(host, "0")); err == nil {
			c.Close()
		} else if errors.Is(err, syscall.EADDRNOTAVAIL) && j.Listen == "" {
			return fmt.Errorf("node %s is on another machine; %s", n.Name, remedy)
		}
	}
	err := j.Attach(ctx, &pb.AttachRequest{Conninfo: j.relay.conninfo("postgres", "postgres"), Kind: string(pg.KindReplay), DryRun: true})
	switch {
	case err != nil && pageapi.CodeOf(err) != pageapi.Unavailable:
		return err
	case !j.relay.reached.Load():
		return errors.Join(err, fmt.Errorf("the node could not connect to %s; %s", j.relay.address, remedy))
	}
	return nil
}

// checkSpace compares a backup's size with the free space of the leader, which takes the whole base backup. Pages are
// compressed, so it fails only if even a quarter does not fit.
func (j *job) checkSpace(size int64) error {
	for _, n := range j.status.Load().Nodes {
		if free := int64(n.DiskFreeBytes); j.history == nil && n.Leader && n.Version != "" && free < size+nodeReserve {
			text := fmt.Sprintf("node %s has %s available for a backup of %s and its WAL", n.Name, values.Size(free), values.Size(size))
			if free < size/4+nodeReserve && n.Budget == nil {
				return errors.New("not enough disk space: " + text)
			}
			j.Note("disk space may run out: " + text)
		}
	}
	return nil
}

// checkHistory refuses a plan that cannot extend the history. end is that of the backup, or a lower bound of it.
func (j *job) checkHistory(end pg.LSN) error {
	h, p := j.history, j.standby.Plan()
	switch {
	case h == nil:
	case p.System.ID != cmp.Or(h.SystemIdentifier, p.System.ID):
		return errOtherSystem
	case end > pg.LSN(h.NewestLsn):
		return errLater
	case p.History.TimelineAt(pg.LSN(h.NewestLsn)) < h.Timeline: // nodes never go back to an earlier timeline
		return errOtherTimeline
	}
	return nil
}

// checkEnd repeats checkHistory with the true end of the backup. It also refuses one that ends before the history begins,
// since the user would not get that part; choose has done so for pgBackRest.
func (j *job) checkEnd(end replay.Position) error {
	if err := j.checkHistory(end.LSN); err != nil {
		return err
	}
	h := j.history
	if h != nil && j.Stanza.Name == "" && h.HorizonLsn == 0 && end.LSN+pg.BlockSize < pg.LSN(h.OldestLsn) {
		return errEarlier
	}
	return nil
}
