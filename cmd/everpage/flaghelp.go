package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file lists flags in the help.

func init() {
	cobra.AddTemplateFunc("ownFlags", describeOwnFlags)
	cobra.AddTemplateFunc("describeFlags", describeFlags)
}

// flagGroup is a heading in the help, and the flags below it in their order.
type flagGroup struct {
	title string
	flags []string
}

// flagGroups has the groups of each command that has too many flags for one list.
var flagGroups = map[string][]flagGroup{
	"everpage serve": {
		{"Node", []string{"data", "node", "listen", "http", "log-level", "pprof"}},
		{"Primary", []string{"attach-primary", "attach-password-file", "attach-retention", "restore-command", "source-restore-command", "slot-grace"}},
		{"Object store", []string{"store", "store-credentials-file", "store-key-file", "archive-every", "backup-every", "backup-rate", "restore-rate", "gc-grace"}},
		{"Recurring checks", []string{"prove-every", "verify-every"}},
		{"Disk and memory", []string{"local-history", "disk-budget", "wal-keep-size", "gc-rate", "memory", "cache", "memtable-size"}},
		{"Cluster", []string{"join", "token-file", "cluster", "zone", "advertise", "raft", "gossip", "replicas", "shards", "direct", "dead-after", "takeover-after"}},
		{"Access", []string{"local-roles", "tls-roles", "gossip-key", "gossip-key-file"}},
		{"SQL endpoint", []string{
			"sql", "sql-advertise", "sql-host", "sql-require-tls", "sql-tls-cert", "sql-tls-key", "hba", "max-servers", "max-branches", "branch-idle", "branch-disk",
		}},
		{"Console", []string{"console-listen", "console-host", "console-tls-cert", "console-tls-key"}},
		{"Clones of the endpoint, the console and the checks", []string{
			"clones", "pg-bin", "user", "without", "allow-read", "allow-network", "allow-no-sandbox", "allow-node-account",
		}},
		{"Recovery from the object store", []string{"recover", "read-only", "recover-verify", "recover-skip", "recover-force"}},
		{"Service units", []string{"delegate-to", "only"}},
	},
}

// describeOwnFlags lists the flags that a command does not inherit, under their headings.
func describeOwnFlags(c *cobra.Command) string {
	var sections, grouped []string
	for _, group := range flagGroups[c.CommandPath()] {
		members := pflag.NewFlagSet(group.title, pflag.ContinueOnError)
		members.SortFlags = false
		for _, name := range group.flags {
			members.AddFlag(c.LocalFlags().Lookup(name))
		}
		sections = append(sections, group.title+":\n"+describeFlags(members))
		grouped = append(grouped, group.flags...)
	}
	rest := pflag.NewFlagSet("rest", pflag.ContinueOnError)
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(grouped, f.Name) {
			rest.AddFlag(f)
		}
	})
	sections = append(sections, "Flags:\n"+describeFlags(rest))
	return strings.Join(sections, "\n")
}

// describeFlags lists flags as pflag does. It omits a default of zero, which pflag recognizes only for its own types.
func describeFlags(flags *pflag.FlagSet) string {
	const width = 100
	shown := pflag.NewFlagSet("shown", pflag.ContinueOnError)
	shown.SortFlags = false
	flags.VisitAll(func(f *pflag.Flag) {
		flag := *f
		if flag.DefValue == "0s" {
			flag.DefValue = "0"
		}
		shown.AddFlag(&flag)
	})
	return shown.FlagUsagesWrapped(width)
}
