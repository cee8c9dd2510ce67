package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

func newShardShow(g *globals) *cobra.Command {
	var top int
	c := &cobra.Command{
		Use:   "show SHARD",
		Short: "Show a shard's replicas and its largest relations",
		Long: `Show the replicas of a shard, and the relations that have the most pages in it. The sizes are
those of the current pages, without their history. Chunks that have replicas of their own are not
counted.`,
		Example: "  everpage shard show 17",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			shard, err := parseShard(args[0])
			if err != nil {
				return err
			}
			if top < 0 {
				return usageError{errors.New("--top must not be negative")}
			}
			v, err := g.describeShard(cmd.Context(), shard)
			if err != nil {
				return err
			}
			if top > 0 && len(v.Relations) > top {
				v.Omitted = len(v.Relations) - top
				v.Relations = v.Relations[:top]
			}
			return g.print(cmd.OutOrStdout(), v, v.print)
		},
	}
	c.Flags().IntVar(&top, "top", 10, "list at most `n` relations; 0 lists all")
	return c
}

type shardView struct {
	Shard     uint32              `json:"shard"`
	Replicas  []*pb.ShardReplica  `json:"replicas"`
	Bytes     uint64              `json:"bytes"`
	Relations []shardRelationView `json:"relations"` // the largest first
	Omitted   int                 `json:"omitted"`
}

// shardRelationView is the part of a relation that lies in one shard.
type shardRelationView struct {
	Name  string `json:"name"` // or that of a chunk, if no relation is known to have it
	Bytes uint64 `json:"bytes"`
}

func (g *globals) describeShard(ctx context.Context, shard uint32) (shardView, error) {
	v := shardView{Shard: shard}
	all, err := callAdmin(ctx, g, pb.AdminServiceClient.ListShards, &pb.ListShardsRequest{})
	if err != nil {
		return v, err
	}
	if int(shard) >= len(all.Shards) {
		return v, pageapi.Errorf(pageapi.NotFound, "shard %d does not exist: the cluster has %d shards, numbered from 0", shard, len(all.Shards))
	}
	v.Replicas = all.Shards[shard].Replicas
	chunks, names, err := g.chunks(ctx, &pb.ListChunksRequest{Shard: &shard})
	if err != nil {
		return v, err
	}
	v.addChunks(chunks, names)
	return v, nil
}

// addChunks sums up the shard's chunks by relation.
func (v *shardView) addChunks(chunks []*pb.ChunkInfo, names map[pg.RelFileLocator]pgcatalog.Named) {
	sizes := map[string]uint64{}
	for _, c := range chunks {
		if c.Apart || c.Blocks == 0 {
			continue
		}
		name := c.Name
		if named, ok := names[chunkFile(c)]; ok {
			name = named.Describe()
		}
		sizes[name] += uint64(c.Blocks) * pg.BlockSize
	}
	v.Relations = []shardRelationView{}
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		v.Relations = append(v.Relations, shardRelationView{Name: name, Bytes: sizes[name]})
		v.Bytes += sizes[name]
	}
	slices.SortStableFunc(v.Relations, func(a, b shardRelationView) int { return cmp.Compare(b.Bytes, a.Bytes) })
}

func (v shardView) print(w io.Writer) error {
	summary := [][]string{{"shard", fmt.Sprint(v.Shard)}, {"replicas", replicaNames(v.Replicas)}, {"size", values.Size(v.Bytes)}}
	if err := columns(w, summary...); err != nil {
		return err
	}
	if len(v.Relations) == 0 {
		return nil
	}
	fmt.Fprintln(w)
	rows := [][]string{{"SIZE", "RELATION"}}
	for _, r := range v.Relations {
		rows = append(rows, []string{values.Size(r.Bytes), r.Name})
	}
	if err := columns(w, rows...); err != nil {
		return err
	}
	if v.Omitted > 0 {
		fmt.Fprintf(w, "\nNot listed: %s. --top 0 lists all.\n", count(v.Omitted, "smaller relation"))
	}
	return nil
}
