package main

import (
	"cmp"
	"runtime"

	"github.com/spf13/cobra"

	"everpage/cmd/node"
	"everpage/wal/pg"
)

func newVersion(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Long: `Print the version, the commit from which this program was built, and the newest data formats that it
supports. A node refuses to open data in a newer format; see docs/operating.md.`,
		Example: `  everpage version
  everpage version -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			v := struct {
				node.Build
				Go         string     `json:"go"`
				PostgreSQL []pg.Major `json:"postgresql"`
			}{node.ThisBuild(), runtime.Version(), pg.Majors()}
			return g.printf(cmd.OutOrStdout(), v, "everpage %s, for PostgreSQL %s\ncommit %s, %s\nformats: cluster state %d, page store %d\n",
				v.Version, pg.MajorRange(), cmp.Or(v.Commit, "unknown"), v.Go, v.Formats.Cluster, v.Formats.PageStore)
		},
	}
}
