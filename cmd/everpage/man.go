package main

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"everpage/cmd/node"
)

// newMan makes the manual pages of a package.
func newMan() *cobra.Command {
	return &cobra.Command{
		Use:     "man DIR",
		Short:   "Write a manual page for each command",
		Long:    `Write a manual page for each command into the directory DIR.`,
		Example: "  everpage man /usr/local/share/man/man1",
		Args:    cobra.ExactArgs(1),
		Hidden:  true,
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.Root().DisableAutoGenTag = true
			for _, topic := range helpTopics() { // topics get no page of their own
				cmd.Root().Long += "\n\n# " + strings.ToUpper(topic.Short) + "\n\n" + topic.Long
			}
			return doc.GenManTree(cmd.Root(), &doc.GenManHeader{Section: "1", Source: "Everpage " + node.Version(), Manual: "Everpage"}, args[0])
		},
	}
}
