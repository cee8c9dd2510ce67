package main

import (
	"errors"
	"fmt"
	"io"
	"log/slog"

	"github.com/spf13/cobra"

	"everpage/cmd/node"
)

func newSurvive(g *globals) *cobra.Command {
	var cfg node.Config
	var abandon []string
	cmd := &cobra.Command{
		Use:     "force-new-cluster",
		Aliases: []string{"survive"},
		Short:   "Form a new cluster from one node after quorum is lost",
		Long: `Turn the data of one stopped node into a single-node cluster, after a majority of the nodes has been
lost permanently.

Without a quorum the remaining nodes still serve reads, but nothing can be changed and no node can
join. Choose a node that holds all shards, stop it, and run this command on its data directory. Then
start it as before, and let new nodes join it, each with an empty --data. They may reuse the old
names. An old node that returns with its old data is rejected.

If no remaining node holds all shards, use "everpage serve --recover" to recover the cluster from
the object store.

The command fails if the node lacks shards of any source. --abandon-source continues without such a
source: its objects stay in the object store, and you must drop its replication slots yourself.`,
		Example: "  everpage node force-new-cluster --data /var/lib/everpage --node node2",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.Data == "" {
				return usageError{errors.New("--data is required: specify the data directory of the surviving node")}
			}
			cfg.Logger = slog.New(slog.DiscardHandler)
			lost, err := node.MakeAlone(cfg, abandon)
			if err != nil {
				return err
			}
			v := struct {
				Node      string   `json:"node"`
				Lost      []string `json:"given_up"`
				Abandoned []string `json:"abandoned_sources,omitempty"`
			}{cfg.Node, append([]string{}, lost...), abandon}
			return g.print(cmd.OutOrStdout(), v, func(w io.Writer) error {
				for _, name := range lost {
					fmt.Fprintf(w, "removed %s from the cluster\n", name)
				}
				for _, name := range abandon {
					fmt.Fprintf(w, "abandoned source %s; drop its replication slots on its primary, which retains WAL for them\n", name)
				}
				_, err := fmt.Fprintf(w, "%s is now a single-node cluster; start it, then let other nodes join it with an empty --data\n", v.Node)
				return err
			})
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Data, "data", "", "data `directory` of the surviving node")
	f.StringVar(&cfg.Node, "node", "node1", "`name` of the node")
	f.StringVar(&cfg.Cluster, "cluster", "main", "`name` of the cluster")
	f.StringSliceVar(&abandon, "abandon-source", nil, "continue without these `sources`, of which the node lacks shards")
	return cmd
}
