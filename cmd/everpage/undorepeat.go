package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/cmd/rows/incident/changelist"
)

// This file spells the commands that an undo offers.

// repeat returns the command line that rehearses the undo of a selection with the same flags. It omits --into, which may hold a
// password, --output, what the environment sets, the source or branch, and the flags named in without.
func (u *undoFlags) repeat(cmd *cobra.Command, selection changelist.Selection, without ...string) string {
	selection.Database = ""
	line := cmd.CommandPath() + " " + selection.String()
	omitted := []string{"xid", "episode", "from", "to", "touching", "kind", "matching", "source", "into", "apply", "dry-run", "file", "output"}
	omitted = append(omitted, without...)
	if u.Database != "" && len(u.tables)+len(selection.Touching) == 0 {
		omitted = append(omitted, "database")
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		texts := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			texts = list.GetSlice()
		}
		_, inherited, ok := fromEnv(f.Name)
		ok = ok && f.Annotations[values.CommandLineOnly] == nil
		switch {
		case ok && inherited == f.Value.String(), !f.Changed, slices.Contains(omitted, f.Name):
		case f.Value.Type() == "bool":
			line += strings.TrimSuffix(" --"+f.Name+"="+texts[0], "=true")
		default:
			for _, value := range texts {
				line += " --" + f.Name + " " + hint.QuoteName(value)
			}
		}
	})
	return line
}

// inherited returns the flags by which a suggested command reaches the same lineage.
func (u *undoFlags) inherited(cmd *cobra.Command, g *globals) string {
	if u.span.Branch == "main" {
		return g.inheritedFlags(cmd)
	}
	return g.inheritedFlags(cmd) + " --branch " + hint.Quote(u.span.Branch)
}
