package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// verification is one run of VerifyBackup.
type verification struct {
	n     *Services
	out   pb.BackupService_VerifyBackupServer
	scrub *backup.Scrub

	open    int             // problems that have not been repaired
	lacking string          // why nothing of main can be recovered; see checkMain
	sent    map[string]bool // problems and notes, which the check after a repair may find again
	sendErr error
	saveErr error
}

// VerifyBackup reports every problem that it finds. Only those that it could not repair remain faults for doctor.
func (s *backupService) VerifyBackup(_ *pb.VerifyBackupRequest, out pb.BackupService_VerifyBackupServer) error {
	objects, err := s.objects()
	if err != nil {
		return err
	}
	ctx := out.Context()
	if err := objects.RequireConfirmed(ctx); err != nil {
		return storeStatus(err)
	}
	v := &verification{n: s.n, out: out, sent: map[string]bool{}}
	v.scrub = &backup.Scrub{
		Store: objects.Store, Registry: objects.Registry, Branches: objects.Branches(), Shards: s.n.store.Shards(), ID: objects.MainWAL(),
		WAL: objects.WAL(), Grace: s.n.opt.Grace, Report: v.report, Note: v.note,
	}
	for _, w := range v.scrub.WAL {
		if w.ID != v.scrub.ID {
			v.scrub.Others = append(v.scrub.Others, w.ID)
		}
	}
	if err := v.checkAndRepairStore(ctx); err != nil {
		return storeStatus(err)
	}
	if remedy := objects.StrandedRemedy(); v.open > 0 && remedy != "" {
		v.note(remedy)
	}
	if err := v.checkDisk(ctx); err != nil {
		return storeStatus(err)
	}
	pages, err := objects.CompareSample(ctx, v.report)
	if err := errors.Join(err, v.sendErr); err != nil {
		return storeStatus(err)
	}
	if err := objects.RequireMarked(ctx); err != nil { // a run can take hours
		return storeStatus(err)
	}
	switch {
	case v.open > 0:
	case v.lacking != "": // doctor sees this by itself, for as long as it lasts
		if err := out.Send(&pb.VerifyBackupResponse{Problem: v.lacking}); err != nil {
			return err
		}
	default:
		v.saveErr = duty.SaveVerification(s.n.opt.Data, "")
	}
	if v.saveErr != nil {
		return storeStatus(fmt.Errorf("could not record the result: %w", v.saveErr))
	}
	return out.Send(&pb.VerifyBackupResponse{
		Done: true, Objects: uint64(v.scrub.Objects), Bytes: uint64(v.scrub.Bytes), Layers: uint64(v.scrub.Layers), Pages: uint64(pages),
	})
}

func (v *verification) report(problem string) {
	v.open++
	if v.open == 1 { // recorded at once, in case the run is interrupted
		v.saveErr = duty.SaveVerification(v.n.opt.Data, problem)
	}
	v.send(problem, &pb.VerifyBackupResponse{Problem: problem})
}

func (v *verification) note(text string) { v.send(text, &pb.VerifyBackupResponse{Note: text}) }

func (v *verification) send(text string, m *pb.VerifyBackupResponse) {
	if v.sendErr == nil && !v.sent[text] {
		v.sendErr = v.out.Send(m)
	}
	v.sent[text] = true
}

// repairRounds allows for damaged layers that show only once their manifest has been repaired.
const repairRounds = 2

func (v *verification) checkAndRepairStore(ctx context.Context) error {
	if err := v.n.objects.DiscardStranded(ctx); err != nil { // the loss may just have been accepted
		v.note("could not delete the WAL whose loss was accepted: " + err.Error())
	}
	if err := v.checkStore(ctx); err != nil {
		return err
	}
	if v.n.objects.ReadOnly() {
		return nil
	}
	if v.open == 0 {
		v.n.objects.ConfirmIntact()
		return nil
	}
	for range repairRounds {
		done, err := v.n.objects.Repair(ctx, v.scrub.Corrupt)
		for _, text := range done {
			v.note(text)
		}
		if err != nil {
			v.report("not repaired: " + err.Error())
			return nil
		}
		v.repairOnLeader(ctx)
		v.open = 0
		if err := v.checkStore(ctx); err != nil {
			return err
		}
		if v.open == 0 {
			v.note("the backup in the object store has been repaired, and is now intact")
			return nil
		}
	}
	return nil
}

// repairOnLeader covers the newest WAL, which a follower's own repair does not know to be missing.
func (v *verification) repairOnLeader(ctx context.Context) {
	c := v.n.cluster
	if c.IsLeader() {
		return
	}
	if err := v.n.peers.Repair(ctx, c.PageAddress(c.Leader()), nil); err != nil {
		v.note("the leader could not repair the backup: " + err.Error())
	}
}

func (v *verification) checkStore(ctx context.Context) error {
	root, err := backup.ReadRoot(ctx, v.scrub.Store)
	switch {
	case err == nil && len(root.Branches) == 0:
		v.report("root: the object store has no backup of this source yet")
	case err == nil:
	case store.Temporary(err) && !errors.Is(err, backup.ErrNoRoot):
		return err
	default:
		v.report("root: " + err.Error())
	}
	v.expectArchived(ctx)
	main := v.n.cluster.State().Main
	if err := v.scrub.Run(ctx); err != nil {
		return err
	}
	v.checkMain(main)
	return v.sendErr
}

// checkMain sets v.lacking if the store has only other lineages than the cluster's main. No repair helps then.
func (v *verification) checkMain(main uint32) {
	v.lacking = ""
	reach := v.scrub.Reach
	if reach == nil {
		return
	}
	if v.n.objects.ReadOnly() { // its own main is whatever it could recover
		main = reach.Main
	}
	if l := reach.Lineages[main]; l.End == 0 {
		v.lacking = fmt.Sprintf(`incomplete: main, lineage %d, cannot be recovered from the object store: %v; "everpage backup now" waits for the upload`,
			main, cmp.Or(l.Limit, backup.ErrIncomplete))
	}
	if v.n.cluster.State().Phase() == fsm.Reimporting {
		v.note("the base backup of a new history is not complete, so the object store has none of its commits")
	}
}

// expectArchived asks the leader how far main's WAL is archived, since no other node knows.
func (v *verification) expectArchived(ctx context.Context) {
	n := v.n
	s := n.cluster.State()
	main := s.Branch(s.Main)
	if main == nil {
		return
	}
	leader := survey.AskOne(ctx, n.peers, n.cluster, n.cluster.Leader(), main.Number)
	if leader.Archived > main.Begin { // an empty archive ends where the lineage begins
		v.scrub.ExpectWAL(main.Number, leader.Archived)
	}
}

func (v *verification) checkDisk(ctx context.Context) error {
	n := v.n
	for _, branch := range n.store.Branches() {
		err := n.store.Scrub(ctx, branch, func(shard placement.Shard, err error) {
			v.report(fmt.Sprintf("corrupt: shard %d of lineage %d on the disk of node %s: %v; "+
				"it will be fetched again from another replica or the object store", shard, branch, n.opt.Node, err))
		})
		if err != nil {
			return err
		}
	}
	return chunk.ScrubUnsharded(ctx, n.store, func(branch uint32, err error) {
		if named := n.cluster.State().Named.Number(branch); named != nil {
			v.report(fmt.Sprintf("corrupt: branch %q on the disk of node %s: %v; reset or remove the branch, "+
				"or start the node on an empty data directory, with --recover if it is the only node", named.Name, n.opt.Node, err))
		}
	})
}
