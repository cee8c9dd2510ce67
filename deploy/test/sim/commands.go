package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"

	// This file has an operator's commands. Each uses a new client, as the command line does.

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func (w *world) command(source string, run func(context.Context, *pageapi.Client) error) error {
	return w.commandVia(w.machines, source, run)
}

// commandVia is like command, with only some machines as --server.
func (w *world) commandVia(machines []*machine, source string, run func(context.Context, *pageapi.Client) error) error {
	return w.commandWithin(commandTimeout, machines, source, run)
}

func (w *world) commandWithin(limit time.Duration, machines []*machine, source string, run func(context.Context, *pageapi.Client) error) error {
	client := w.newClient(source, machines...)
	defer client.Close()
	ctx, cancel := context.WithTimeout(w.ctx, limit)
	defer cancel()
	if err := run(ctx, client); err != nil {
		return errors.New(status.Convert(err).Message())
	}
	return nil
}

func (w *world) admin(source string, run func(context.Context, pb.AdminServiceClient) error) error {
	return w.adminVia(w.machines, source, run)
}

func (w *world) adminVia(machines []*machine, source string, run func(context.Context, pb.AdminServiceClient) error) error {
	return w.commandVia(machines, source, func(ctx context.Context, client *pageapi.Client) error {
		service, _, err := client.Admin(ctx)
		if err != nil {
			return err
		}
		return run(ctx, service)
	})
}

// adminCall is a method of the admin service, such as pb.AdminServiceClient.Status.
type adminCall[Request, Response any] = func(pb.AdminServiceClient, context.Context, Request, ...grpc.CallOption) (Response, error)

// ask is a command that consists of one call.
func ask[Request, Response any](w *world, source string, call adminCall[Request, Response], request Request) (response Response, err error) {
	err = w.admin(source, func(ctx context.Context, admin pb.AdminServiceClient) error {
		response, err = call(admin, ctx, request)
		return err
	})
	return response, err
}

// tell is ask without the response.
func tell[Request, Response any](w *world, source string, call adminCall[Request, Response], request Request) error {
	_, err := ask(w, source, call, request)
	return err
}

func (s *source) backupService(run func(context.Context, pb.BackupServiceClient) error) error {
	return s.backupServiceWithin(commandTimeout, s.w.machines, run)
}

func (s *source) backupServiceWithin(limit time.Duration, machines []*machine, run func(context.Context, pb.BackupServiceClient) error) error {
	return s.w.commandWithin(limit, machines, s.name, func(ctx context.Context, client *pageapi.Client) error {
		service, _, err := client.Backup(ctx)
		if err != nil {
			return err
		}
		return run(ctx, service)
	})
}

func (w *world) status(source string) (*pb.StatusResponse, error) {
	return ask(w, source, pb.AdminServiceClient.Status, &pb.StatusRequest{})
}

// leader returns the node that "everpage status" names, or the first node if it names none.
func (w *world) leader() *machine {
	response, err := w.status(pageapi.DefaultSource)
	if err != nil || response.Leader == "" {
		return w.machines[0]
	}
	w.log.Info("SIM leader", "node", response.Leader)
	return w.machinesNamed(response.Leader)[0]
}

func (w *world) setNode(name, action string, force bool) error {
	return tell(w, pageapi.DefaultSource, pb.AdminServiceClient.SetNode, &pb.SetNodeRequest{Name: name, Action: action, Force: force})
}

func (w *world) drain(a *arguments) error {
	if a.flag("undo") {
		return w.setNode(a.machine().name, "undrain", false)
	}
	return w.setNode(a.machine().name, "drain", false)
}

func (w *world) remove(a *arguments) error {
	force, m := a.flag("force"), a.machine()
	m.removable.Store(true)
	return w.setNode(m.name, "remove", force)
}

func (w *world) replicas(a *arguments) error {
	request := &pb.SetClusterRequest{Key: "replicas", Value: a.next()}
	w.unreplicated = w.unreplicated || request.Value == "1"
	return tell(w, pageapi.DefaultSource, pb.AdminServiceClient.SetCluster, request)
}

func (w *world) moveShard(a *arguments) error {
	s := a.source()
	request := &pb.MoveShardRequest{Shard: uint32(a.number(a.next())), To: a.machine().name}
	return w.admin(s.name, func(ctx context.Context, admin pb.AdminServiceClient) error {
		list, err := admin.ListShards(ctx, &pb.ListShardsRequest{})
		if err != nil {
			return err
		}
		for _, shard := range list.Shards {
			if shard.Shard == request.Shard && len(shard.Replicas) > 0 {
				request.From = shard.Replicas[0].Node
			}
		}
		_, err = admin.MoveShard(ctx, request)
		return err
	})
}

func (w *world) retain(a *arguments) error {
	s := a.source()
	return s.setRetention(a.duration(a.next()))
}

func (s *source) setRetention(retention time.Duration) error {
	s.ledger.shortenRetention(retention)
	return s.backupService(func(ctx context.Context, service pb.BackupServiceClient) error {
		response, err := service.SetRetention(ctx, &pb.SetRetentionRequest{Seconds: uint64(retention / time.Second)})
		if err == nil && response.Warning == "" {
			s.ledger.setRetention(retention)
		}
		return err
	})
}

func (s *source) newestReadable() (*simpg.Commit, pageapi.Position, error) {
	list, err := s.currentLineages()
	if err != nil {
		return nil, pageapi.Position{}, err
	}
	readable := s.ledger.commits(list.readable)
	if len(readable) == 0 {
		return nil, pageapi.Position{}, errors.New("no commit is readable")
	}
	commit := readable[len(readable)-1]
	return commit, list.positions(commit)[0], nil
}

func (w *world) keep(a *arguments) error {
	s := a.source()
	name := a.next()
	commit, at, err := s.newestReadable()
	if err != nil {
		return err
	}
	return s.backupService(func(ctx context.Context, service pb.BackupServiceClient) error {
		response, err := service.AddPoint(ctx, &pb.AddPointRequest{Name: name, Branch: at.Branch, Lsn: uint64(at.LSN)})
		if err != nil {
			return err
		}
		w.log.Info("SIM kept", "commit", describe(commit), "warning", response.Warning)
		s.ledger.addPin(name, pin{commit: commit, stored: response.Warning == ""})
		return nil
	})
}

func (w *world) unkeep(a *arguments) error {
	s := a.source()
	name := a.next()
	commit := s.ledger.removePin(name)
	if commit == nil {
		return errors.New("no such point was confirmed")
	}
	return s.backupService(func(ctx context.Context, service pb.BackupServiceClient) error {
		_, err := service.RemovePoint(ctx, &pb.RemovePointRequest{Name: name, Lsn: uint64(commit.LSN)})
		return err
	})
}

func (w *world) lease(a *arguments) error {
	s, moment := a.source(), a.flag("moment")
	duration := a.duration(a.next())
	commit, at, err := s.newestReadable()
	if err != nil {
		return err
	}
	return w.command(s.name, func(ctx context.Context, client *pageapi.Client) error {
		expires := time.Now().Add(duration)
		lease, err := client.Lease(ctx, pageapi.Lease{Pos: at, Holder: "simulation", Moment: moment}, duration)
		if err != nil {
			return err
		}
		w.log.Info("SIM leased", "commit", describe(commit))
		s.ledger.addPin(fmt.Sprint("lease ", lease.ID), pin{commit: commit, history: !lease.Moment, expires: expires})
		return nil
	})
}

func (w *world) backup(a *arguments) error { return a.source().backup() }

// backup has the followers upload, and then the leader, as "everpage backup now" does.
func (s *source) backup() error {
	status, err := s.w.status(s.name)
	if err != nil {
		return err
	}
	leader := slices.IndexFunc(status.Nodes, func(n *pb.NodeStatus) bool { return n.Leader })
	if leader < 0 {
		return errors.New("the cluster has no leader")
	}
	return s.w.command(s.name, func(ctx context.Context, client *pageapi.Client) error {
		var errs []error
		for _, n := range status.Nodes {
			if !n.Leader && n.FullShards > 0 {
				_, err := uploadOn(ctx, client, n)
				errs = append(errs, err)
			}
		}
		response, err := uploadOn(ctx, client, status.Nodes[leader])
		if err := cmp.Or(err, cmp.Or(errs...)); err != nil {
			return err
		}
		for _, lineage := range response.Branches {
			if lineage.NewestLsn == 0 {
				return fmt.Errorf("the backup of lineage %d is not complete yet", lineage.Branch)
			}
		}
		s.ledger.backedUp()
		return nil
	})
}

func uploadOn(ctx context.Context, client *pageapi.Client, node *pb.NodeStatus) (*pb.BackupsResponse, error) {
	if node.Version == "" {
		return nil, fmt.Errorf("%s is unreachable", node.Name)
	}
	service, err := client.BackupOf(node.Address)
	if err != nil {
		return nil, err
	}
	return service.BackupNow(ctx, &pb.BackupNowRequest{})
}

func (w *world) collect(a *arguments) error { return a.source().collect() }

func (s *source) collect() error {
	return s.backupService(func(ctx context.Context, service pb.BackupServiceClient) error {
		_, err := service.CollectGarbage(ctx, &pb.CollectGarbageRequest{})
		return err
	})
}
