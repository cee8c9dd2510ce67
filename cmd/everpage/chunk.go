package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/target/relation"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

func newChunk(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "chunk",
		Short: "List chunks and move them between nodes",
		Long: `List chunks, and choose the nodes that serve them. A chunk is one segment of a relation fork. It is
stored on the replicas of its shard, unless it has been given replicas of its own.`,
		Example: `  everpage chunk list shop.public.orders
  everpage chunk move shop.public.orders.2 node4`,
	}
	c.AddCommand(newChunkList(g), newChunkShow(g), newChunkMove(g))
	return c
}

// chunkOf finds a chunk by REL[.SEGMENT]. No part of a name begins with a digit, so a number at the end is the segment's.
func chunkOf(ctx context.Context, g *globals, rel *relFlags, text string) (*pb.ChunkName, error) {
	segment := uint64(0)
	if name, digits, _ := strings.CutLast(text, "."); digits != "" && strings.Trim(digits, "0123456789") == "" {
		var err error
		if segment, err = strconv.ParseUint(digits, 10, 32); err != nil {
			return nil, usageError{fmt.Errorf("segment number %s is out of range", digits)}
		}
		text = name
	}
	which, err := rel.parse(text)
	if err != nil {
		return nil, err
	}
	found := which.File
	if which.Name != nil {
		err = g.withClient(ctx, func(ctx context.Context, c *pageapi.Client) error {
			r, _, err := which.Find(ctx, g.targets(c, "read"), pageapi.Position{})
			found = r.RelFork
			return err
		})
	}
	return &pb.ChunkName{Rel: pageapi.RelToWire(found), Segment: uint32(segment)}, err
}

const chunkHelp = "CHUNK is one segment of a relation fork: REL or REL.SEGMENT, numbered like PostgreSQL's files.\n\n" + relHelp

// chunks lists chunks, and what their relations are called now. Without the catalogs there are no names: the chunks' own ones tell them apart.
func (g *globals) chunks(ctx context.Context, r *pb.ListChunksRequest) (list []*pb.ChunkInfo, names map[pg.RelFileLocator]pgcatalog.Named, err error) {
	err = g.withClient(ctx, func(ctx context.Context, c *pageapi.Client) error {
		admin, address, err := c.Admin(ctx)
		if err != nil {
			return err
		}
		if list, err = listChunks(ctx, admin, r); err != nil {
			return pageapi.CallError(address, err)
		}
		if now, _, err := relation.NamesAt(ctx, c, pageapi.Position{}); err == nil {
			var files []pg.RelFileLocator
			for _, x := range list {
				files = append(files, chunkFile(x))
			}
			names, _ = relation.NamesOf(ctx, now, files)
		}
		return nil
	})
	return list, names, err
}

func chunkFile(c *pb.ChunkInfo) pg.RelFileLocator {
	r := c.GetChunk().GetRel()
	return pg.RelFileLocator{Spc: r.GetSpc(), DB: r.GetDb(), Rel: r.GetRel()}
}

// listChunks asks until all are there.
func listChunks(ctx context.Context, admin pb.AdminServiceClient, r *pb.ListChunksRequest) ([]*pb.ChunkInfo, error) {
	list := []*pb.ChunkInfo{}
	for {
		resp, err := admin.ListChunks(ctx, r)
		if err != nil {
			return nil, err
		}
		list = append(list, resp.Chunks...)
		if !resp.More || len(resp.Chunks) == 0 {
			return list, nil
		}
		r.After = resp.Chunks[len(resp.Chunks)-1].Chunk
	}
}

func newChunkList(g *globals) *cobra.Command {
	var apart bool
	var rel relFlags
	c := &cobra.Command{
		Use:   "list [REL]",
		Short: "List chunks and their replicas",
		Long: `List the chunks that currently exist, with their replicas. With REL, list only the chunks of that
relation.

` + relHelp,
		Example: `  everpage chunk list shop.public.orders
  everpage chunk list --apart`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &pb.ListChunksRequest{Apart: apart}
			if len(args) == 1 {
				name, err := chunkOf(cmd.Context(), g, &rel, args[0])
				if err != nil {
					return err
				}
				req.Rel = name.Rel
			}
			list, names, err := g.chunks(cmd.Context(), req)
			if err != nil {
				return err
			}
			return g.print(cmd.OutOrStdout(), list, func(w io.Writer) error { return printChunks(w, list, names) })
		},
	}
	c.Flags().BoolVar(&apart, "apart", false, "list only chunks that have their own replicas")
	rel.flags(c.Flags())
	return c
}

func newChunkShow(g *globals) *cobra.Command {
	var rel relFlags
	c := &cobra.Command{
		Use:   "show CHUNK",
		Short: "Show one chunk and its replicas",
		Long: `Show one chunk and its replicas.

` + chunkHelp,
		Example: "  everpage chunk show shop.public.orders.2",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := chunkOf(cmd.Context(), g, &rel, args[0])
			if err != nil {
				return err
			}
			list, names, err := g.chunks(cmd.Context(), &pb.ListChunksRequest{Rel: name.Rel, One: true, Segment: name.Segment})
			if err != nil {
				return err
			}
			if len(list) == 0 {
				return pageapi.Errorf(pageapi.NotFound, "chunk %s does not exist at the latest LSN", args[0])
			}
			return g.print(cmd.OutOrStdout(), list[0], func(w io.Writer) error { return printChunks(w, list, names) })
		},
	}
	rel.flags(c.Flags())
	return c
}

func newChunkMove(g *globals) *cobra.Command {
	var rel relFlags
	var from string
	var home bool
	c := &cobra.Command{
		Use:   "move CHUNK [NODE]",
		Short: "Serve a chunk from a specific node",
		Long: `Serve a chunk from a specific node. The chunk gets its own list of replicas: those of its shard,
plus one on NODE. With --from, the replica on that node is removed once the new one is complete.
Reads continue during the move.

--home reverts this: the chunk is served by the replicas of its shard again.

` + chunkHelp,
		Example: "  everpage chunk move shop.public.orders.2 node4 --from node1\n  everpage chunk move base/5/16384.2 --home",
		Args:    cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := chunkOf(cmd.Context(), g, &rel, args[0])
			if err != nil {
				return err
			}
			req := &pb.MoveChunkRequest{Chunk: name, From: from}
			if home == (len(args) == 2) {
				return usageError{fmt.Errorf("specify either a destination node or --home")}
			}
			if !home {
				req.To = args[1]
			}
			_, err = callAdmin(cmd.Context(), g, pb.AdminServiceClient.MoveChunk, req)
			return err
		},
	}
	rel.flags(c.Flags())
	c.Flags().StringVar(&from, "from", "", "remove the replica on this `node`")
	c.Flags().BoolVar(&home, "home", false, "return the chunk to the replicas of its shard")
	return c
}

func printChunks(w io.Writer, list []*pb.ChunkInfo, names map[pg.RelFileLocator]pgcatalog.Named) error {
	rows := [][]string{{"RELATION", "CHUNK", "BLOCKS", "SHARD", "CREATED AT", "UPLOADED TO", "NOTES", "REPLICAS"}}
	lsn := func(at uint64) string {
		if at == 0 {
			return "-"
		}
		return pg.LSN(at).String()
	}
	for _, c := range list {
		notes := []string{}
		switch {
		case c.Pinned:
			notes = append(notes, "pinned")
		case c.Apart:
			notes = append(notes, "own replicas")
		}
		if c.Damaged {
			notes = append(notes, "damaged")
		}
		if c.UnprovenLsn != 0 {
			notes = append(notes, "unproven from "+pg.LSN(c.UnprovenLsn).String())
		}
		rows = append(rows, []string{cmp.Or(names[chunkFile(c)].Describe(), "-"), c.Name, strconv.Itoa(int(c.Blocks)), strconv.Itoa(int(c.Shard)), lsn(c.BornLsn), lsn(c.BackedLsn), strings.Join(notes, ", "),
			replicaNames(c.Replicas)})
	}
	return columns(w, rows...)
}
