package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

func newBackupNow(g *globals) *cobra.Command {
	var rebuild bool
	cmd := &cobra.Command{
		Use:   "now",
		Short: "Upload everything that the object store lacks, and wait",
		Long: `Upload everything that is not yet in the object store, and wait until the upload is complete.

In a cluster, each node uploads its part of the shards, and then the leader uploads the WAL and the
metadata. The command fails if there is no leader, or if a node that holds shards is unreachable or
cannot upload. The reachable nodes still upload their parts.

A cluster that has a backup does not write to an empty object store, because that may be an
unmounted directory or a wrong URL. If the backup is really lost, restart all nodes with the empty
--store and use --rebuild. The nodes then upload all the history that they have.`,
		Example: "  everpage backup now && everpage backup list\n  everpage backup now --rebuild",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			resp, err := backupNow(cmd.Context(), g, client, rebuild)
			if err != nil {
				return err
			}
			return printBackups(g, cmd.OutOrStdout(), resp)
		},
	}
	cmd.Flags().BoolVar(&rebuild, "rebuild", false, "accept an empty object store after the backup was lost, and upload everything again")
	return cmd
}

// backupNow brings the backup of the whole cluster up to date, and returns its state as the leader sees it.
func backupNow(ctx context.Context, g *globals, c *pageapi.Client, rebuild bool) (*pb.BackupsResponse, error) {
	// One node goes first: it rebuilds the backup, and reports once what is wrong with the object store for all.
	service, first, err := c.Backup(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := service.BackupNow(ctx, &pb.BackupNowRequest{Rebuild: rebuild})
	if err != nil {
		return nil, pageapi.CallError(first, err)
	}
	if m, err := c.Map(ctx); err != nil || len(m.Nodes) <= 1 {
		return resp, err
	}
	// An election, or a node that has just started, makes a pass fail that succeeds a moment later.
	deadline := time.Now().Add(g.timeout)
	for attempt := 1; ; attempt++ {
		resp, err := uploadOnAllNodes(ctx, g, c)
		again := errors.Is(err, errBackupPending) && time.Now().Before(deadline) || pageapi.CodeOf(err) == pageapi.Unavailable && attempt == 1
		if !again {
			return resp, err
		}
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

// errBackupPending is wrapped by the failures that the cluster usually overcomes by itself within seconds.
var errBackupPending = errors.New("the backup is not complete yet")

// uploadOnAllNodes has the followers upload their shards, and then the leader. The leader must be last: the metadata
// that it uploads makes the backup recoverable, and never goes beyond the shard that is furthest behind.
func uploadOnAllNodes(ctx context.Context, g *globals, c *pageapi.Client) (*pb.BackupsResponse, error) {
	short, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	admin, address, err := c.Admin(short)
	if err != nil {
		return nil, err
	}
	status, err := admin.Status(short, &pb.StatusRequest{})
	if err != nil {
		return nil, pageapi.CallError(address, err)
	}
	failures := make([]error, len(status.Nodes))
	var followers sync.WaitGroup
	for i, n := range status.Nodes {
		if !n.Leader && n.FullShards > 0 {
			followers.Go(func() { _, failures[i] = uploadOn(ctx, c, n) })
		}
	}
	followers.Wait()
	leader := slices.IndexFunc(status.Nodes, func(n *pb.NodeStatus) bool { return n.Leader })
	if leader < 0 {
		return nil, pageapi.Errorf(pageapi.Unavailable, `%w: the cluster has no leader; run "everpage node list" to see the nodes`, errBackupPending)
	}
	var resp *pb.BackupsResponse
	resp, failures[leader] = uploadOn(ctx, c, status.Nodes[leader])
	if err := errors.Join(failures...); err != nil {
		return nil, fmt.Errorf("the backup may be incomplete: %w", err)
	}
	for _, b := range resp.Branches {
		if b.NewestLsn == 0 {
			return nil, pageapi.Errorf(pageapi.Unavailable, "%w: the object store has only %d shards of branch %d; try again when all nodes have caught up",
				errBackupPending, b.Shards, b.Branch)
		}
	}
	return resp, nil
}

// uploadOn has one node upload its part.
func uploadOn(ctx context.Context, c *pageapi.Client, n *pb.NodeStatus) (*pb.BackupsResponse, error) {
	if n.Version == "" { // it did not respond to the status request, and an upload has no timeout
		return nil, pageapi.Errorf(pageapi.Unavailable, "%s (%s) is unreachable", n.Name, n.Address)
	}
	service, err := c.BackupOf(n.Address)
	if err != nil {
		return nil, err
	}
	resp, err := service.BackupNow(ctx, &pb.BackupNowRequest{})
	if err != nil {
		return nil, fmt.Errorf("could not upload from %s: %w", n.Name, pageapi.CallError(n.Address, err))
	}
	return resp, nil
}
