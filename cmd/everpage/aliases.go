package main

import (
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file accepts the words that people know from other programs. They work only on the command line: the environment
// and the configuration file are read by the flags' own names.

// synonyms are names of subcommands that mean the same.
var synonyms = [][]string{
	{"list", "ls"},
	{"rm", "remove", "delete", "drop"},
	{"create", "add"},
	{"show", "get"},
}

// flagAliases apply in the commands that have the flag named in needs, and no flag with the alias as its name.
var flagAliases = []struct{ alias, flag, needs string }{
	{"since", "from", "to"}, // a --from without --to names a branch or a node
	{"until", "to", "to"},
	{"dbname", "database", "database"},
	{"db", "database", "database"},
}

// acceptAliases adds the aliases to all commands below c.
func acceptAliases(c *cobra.Command) {
	for _, sub := range c.Commands() {
		for _, words := range synonyms {
			if i := slices.Index(words, sub.Name()); i >= 0 {
				sub.Aliases = slices.Concat(sub.Aliases, words[:i], words[i+1:])
			}
		}
		acceptFlagAliases(sub.Flags())
		acceptAliases(sub)
	}
}

func acceptFlagAliases(flags *pflag.FlagSet) {
	aliases := map[string]string{}
	for _, a := range flagAliases {
		if flags.Lookup(a.needs) != nil && flags.Lookup(a.alias) == nil {
			aliases[a.alias] = a.flag
		}
	}
	if len(aliases) == 0 {
		return
	}
	flags.SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		if flag, ok := aliases[name]; ok {
			name = flag
		}
		return pflag.NormalizedName(name)
	})
}

// acceptTableFlag lets --table stand for a command's first argument, since undo and rescue name their tables that way.
func acceptTableFlag(c *cobra.Command) {
	table := c.Flags().String("table", "", "`name` of the table, in place of the argument")
	commandLineOnly(c.Flags(), "table")
	complete := func(args []string) []string {
		if !c.Flags().Changed("table") {
			return args
		}
		return append([]string{*table}, args...)
	}
	check, run := c.Args, c.RunE
	c.Args = func(cmd *cobra.Command, args []string) error { return check(cmd, complete(args)) }
	c.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, complete(args)) }
}
