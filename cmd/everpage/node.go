package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"everpage/cmd/doctor"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// withAdmin runs fn with the management service of a node.
func (g *globals) withAdmin(ctx context.Context, fn func(ctx context.Context, admin pb.AdminServiceClient) error) error {
	return g.withClient(ctx, func(ctx context.Context, c *pageapi.Client) error {
		admin, address, err := c.Admin(ctx)
		if err != nil {
			return err
		}
		return pageapi.CallError(address, fn(ctx, admin))
	})
}

func newNode(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "node",
		Short: "List, add, drain and remove nodes",
		Long: `Manage the nodes of the cluster. To add a node, create a token with "everpage node token" and start
the node with "everpage serve --join". To take one out, drain it and then remove it.`,
		Example: `  everpage node list
  everpage node token > token
  everpage node drain node2
  everpage node remove node2`,
	}
	list := &cobra.Command{
		Use:   "list",
		Short: "List the nodes with their roles, shards and LSNs",
		Long: `List the nodes of the cluster. ROLE is a node's role in Raft. SHARDS is the number of complete shard
replicas on the node, and JOINING the number that it is still receiving. INGEST is the state of its
WAL stream. DURABLE and READABLE are the LSNs up to which it has flushed WAL and can serve pages.
WRITES is the share of the recent page changes that it stores, and SIZE the size of its page store.
FEEDER is the node from which it takes its WAL, if it does not stream from the primary.

In a cluster with named sources, SHARDS, JOINING and SIZE cover all sources, and SOURCES counts the
named sources that a node hosts. The other columns are about the source default. With --source,
only that source's nodes and figures are listed.`,
		Example: `  everpage node list
  everpage node list -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return g.withAdmin(cmd.Context(), func(ctx context.Context, admin pb.AdminServiceClient) error {
				st, err := admin.Status(ctx, &pb.StatusRequest{})
				if err != nil {
					return err
				}
				v := nodesView{Cluster: st.Cluster, Leader: st.Leader, Nodes: []nodeView{}}
				for _, n := range st.Nodes {
					v.Nodes = append(v.Nodes, nodeJSON(n, st.Nodes))
				}
				if g.source == "" {
					all, err := admin.ListSources(ctx, &pb.ListSourcesRequest{UnlessSoleDefault: true})
					if err != nil {
						return err
					}
					v.countSources(all.Sources)
				}
				return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error { return printNodes(w, v) })
			})
		},
	}
	c.AddCommand(list, newNodeToken(g),
		g.nodeAction("drain", "Move a node's shards to other nodes", `Move a node's shards and its Raft vote to other nodes. The node keeps serving reads until they have
all its data. It leaves the sources that it hosts, except those whose synchronous_standby_names
names it. --undo allows it to receive shards again.

  everpage node drain node2 && everpage node list
  everpage node remove node2        # once it has no shards left`),
		g.nodeAction("remove", "Remove a node from the cluster permanently", `Remove a node from the cluster permanently, and drop its replication slot. The node exits. To let it
join again, start it with an empty --data.

The command fails if the node holds the only replica of a shard, or if it is running and a primary
needs it as a synchronous standby. With --force, the commits hang, or the shard is lost until the
cluster is recovered from an object store.`),
		newSurvive(g))
	return c
}

func (g *globals) nodeAction(action, short, long string) *cobra.Command {
	var undo, force bool
	c := &cobra.Command{
		Use:     action + " NODE",
		Short:   short,
		Long:    long,
		Example: "  everpage node " + action + " node2",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			what := action
			if undo {
				what = "undrain"
			}
			_, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.SetNode, &pb.SetNodeRequest{Name: args[0], Action: what, Force: force})
			return err
		},
	}
	if action == "drain" {
		c.Flags().BoolVar(&undo, "undo", false, "allow the node to receive shards again")
	} else {
		c.Flags().BoolVar(&force, "force", false, "remove the node even if it holds the only replica of a shard, or commits wait for it")
	}
	return c
}

type nodesView struct {
	Cluster string     `json:"cluster"`
	Leader  string     `json:"leader"`
	Nodes   []nodeView `json:"nodes"`
}

type nodeView struct {
	Name     string   `json:"name"`
	ID       string   `json:"id"`
	Address  string   `json:"address"`
	Zone     string   `json:"zone,omitempty"`
	State    string   `json:"state"`
	Alive    bool     `json:"alive"`
	Leader   bool     `json:"leader"`
	Voter    bool     `json:"voter"`
	Full     uint32   `json:"full_shards"`
	Joining  uint32   `json:"joining_shards"`
	Writes   float64  `json:"write_share"`
	Follow   string   `json:"follow,omitempty"`
	Message  string   `json:"message,omitempty"`
	Feeder   string   `json:"feeder,omitempty"`
	Durable  pg.LSN   `json:"durable_lsn"`
	Readable pg.LSN   `json:"readable_lsn"`
	Version  string   `json:"version,omitempty"`
	Uptime   uint64   `json:"uptime_seconds"`
	Store    uint64   `json:"store_bytes"`
	Spool    uint64   `json:"spool_bytes"`
	Free     uint64   `json:"disk_free_bytes"`
	Memory   uint64   `json:"rss_bytes"`
	Warnings []string `json:"warnings"`
	Sources  []string `json:"sources,omitzero"` // the named ones that it hosts; absent if the cluster has none

	Condition string `json:"condition"`
}

// countSources replaces the shards and sizes of the default source with those of all sources, if there are others.
func (v *nodesView) countSources(sources []*pb.SourceStatus) {
	if !slices.ContainsFunc(sources, func(s *pb.SourceStatus) bool { return s.Name != pageapi.DefaultSource }) {
		return
	}
	for i := range v.Nodes {
		n := &v.Nodes[i]
		n.Full, n.Joining, n.Sources = 0, 0, []string{}
		for _, s := range sources {
			for _, h := range s.Hosts {
				if h.Node != n.Name {
					continue
				}
				n.Full, n.Joining = n.Full+h.FullShards, n.Joining+h.JoiningShards
				if s.Name != pageapi.DefaultSource {
					n.Sources = append(n.Sources, s.Name)
					n.Store, n.Spool = n.Store+h.Progress.GetLocalBytes(), n.Spool+h.Progress.GetSpoolBytes()
				}
			}
		}
	}
}

func nodeJSON(n *pb.NodeStatus, all []*pb.NodeStatus) nodeView {
	return nodeView{
		Name: n.Name, ID: n.Id, Address: n.Address, Zone: n.Zone, State: n.State, Alive: n.Alive, Leader: n.Leader, Voter: n.Voter,
		Full: n.FullShards, Joining: n.JoiningShards, Writes: n.WriteShare,
		Follow: n.FollowState, Message: n.FollowMessage, Durable: pg.LSN(n.DurableLsn), Readable: pg.LSN(n.ReadableLsn),
		Version: n.Version, Uptime: n.UptimeSeconds, Feeder: doctor.Feeder(all, n),
		Store: n.StoreBytes, Spool: n.SpoolBytes, Free: n.DiskFreeBytes, Memory: n.RssBytes, Warnings: append([]string{}, n.Warnings...),
		Condition: conditionOf(n),
	}
}

func printNodes(w io.Writer, v nodesView) error {
	rows := [][]string{{"NODE", "ADDRESS", "ZONE", "STATE", "ROLE", "SHARDS", "JOINING", "INGEST", "DURABLE", "READABLE"}}
	for _, n := range v.Nodes {
		state, part := n.State, "member"
		if n.Condition != nodeUp {
			state = n.Condition
		}
		if n.Voter {
			part = "voter"
		}
		if n.Leader {
			part = "leader"
		}
		rows = append(rows, []string{
			n.Name, n.Address, n.Zone, state, part, strconv.Itoa(int(n.Full)), strconv.Itoa(int(n.Joining)),
			n.Follow, n.Durable.String(), n.Readable.String(),
		})
	}
	if len(v.Nodes) > 0 && v.Nodes[0].Sources != nil {
		rows[0] = append(rows[0], "SOURCES")
		for i, n := range v.Nodes {
			rows[i+1] = append(rows[i+1], strconv.Itoa(len(n.Sources)))
		}
	}
	rows[0] = append(rows[0], "WRITES", "SIZE")
	for i, n := range v.Nodes {
		rows[i+1] = append(rows[i+1], fmt.Sprintf("%.0f%%", 100*n.Writes), pg.PrettySize(int64(n.Store)))
	}
	if slices.ContainsFunc(v.Nodes, func(n nodeView) bool { return n.Feeder != "" }) {
		rows[0] = append(rows[0], "FEEDER")
		for i, n := range v.Nodes {
			rows[i+1] = append(rows[i+1], n.Feeder)
		}
	}
	return columns(w, rows...)
}

func newCluster(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:     "cluster",
		Short:   "Change cluster-wide settings",
		Long:    `Change settings that apply to all nodes of the cluster.`,
		Example: `  everpage cluster set replicas 2`,
	}
	c.AddCommand(&cobra.Command{
		Use:   "set KEY VALUE",
		Short: "Change a cluster-wide setting",
		Long: `Change a cluster-wide setting. KEY is one of:

  replicas   number of replicas of each shard; 0 means one per node, at most 3
  tls        required: nodes reject connections without TLS
             optional: nodes accept them, such as from nodes that have no certificate yet`,
		Example: `  everpage cluster set replicas 2
  everpage cluster set tls required`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			_, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.SetCluster, &pb.SetClusterRequest{Key: args[0], Value: args[1]})
			return err
		},
	}, newForgetServer(g))
	return c
}
