package main

import (
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newShard(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "shard",
		Short: "List shards and move them between nodes",
		Long: `List shards, and move them between nodes. Chunks are distributed over a fixed number of shards, and
each shard has replicas on one or more nodes. The cluster balances shards automatically.`,
		Example: `  everpage shard list
  everpage shard show 17
  everpage shard move 17 node3 --from node1`,
	}
	list := &cobra.Command{
		Use:   "list",
		Short: "List the shards and their replicas",
		Long: `List each shard with its epoch and the nodes that hold its replicas. Replicas that are incomplete or
unreachable are marked.`,
		Example: "  everpage shard list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.ListShards, &pb.ListShardsRequest{})
			if err != nil {
				return err
			}
			return g.print(cmd.OutOrStdout(), shardsJSON(r), func(w io.Writer) error { return printShards(w, r) })
		},
	}
	var from string
	move := &cobra.Command{
		Use:   "move SHARD NODE",
		Short: "Move a replica of a shard to a node",
		Long: `Create a replica of a shard on NODE. Reads continue during the move.

With --from, the replica on that node is removed once the new one is complete. Without it, the shard
temporarily has an extra replica; the cluster then removes one from the node that has the most
shards.`,
		Example: "  everpage shard move 17 node3 --from node1",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			shard, err := parseShard(args[0])
			if err != nil {
				return err
			}
			_, err = callAdmin(cmd.Context(), g, pb.AdminServiceClient.MoveShard, &pb.MoveShardRequest{Shard: shard, To: args[1], From: from})
			return err
		},
	}
	move.Flags().StringVar(&from, "from", "", "remove the replica on this `node`")
	c.AddCommand(list, newShardShow(g), move)
	return c
}

type shardListView struct {
	Epoch  uint64      `json:"epoch"`
	Shards []shardItem `json:"shards"`
}

// shardItem differs from the message, whose JSON would omit the number of shard 0.
type shardItem struct {
	Shard    uint32             `json:"shard"`
	Epoch    uint64             `json:"epoch"`
	Replicas []*pb.ShardReplica `json:"replicas,omitempty"`
}

func shardsJSON(r *pb.ListShardsResponse) shardListView {
	v := shardListView{Epoch: r.Epoch, Shards: []shardItem{}}
	for _, s := range r.Shards {
		v.Shards = append(v.Shards, shardItem{Shard: s.Shard, Epoch: s.Epoch, Replicas: s.Replicas})
	}
	return v
}

func printShards(w io.Writer, r *pb.ListShardsResponse) error {
	rows := [][]string{{"SHARD", "EPOCH", "REPLICAS"}}
	for _, s := range r.Shards {
		rows = append(rows, []string{strconv.Itoa(int(s.Shard)), strconv.FormatUint(s.Epoch, 10), replicaNames(s.Replicas)})
	}
	return columns(w, rows...)
}

// replicaNames are replicas in one line.
func replicaNames(list []*pb.ShardReplica) string {
	text := ""
	for _, x := range list {
		text += x.Node
		if x.Role != "full" {
			text += " (" + x.Role + ")"
		}
		if !x.Alive {
			text += " (unreachable)"
		}
		text += "  "
	}
	return text
}

func parseShard(text string) (uint32, error) {
	shard, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, usageError{fmt.Errorf(`invalid shard %q: specify a shard number, as shown by "everpage shard list"`, text)}
	}
	return uint32(shard), nil
}
