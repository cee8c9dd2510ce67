package main

import (
	"errors"

	"github.com/spf13/cobra"

	"everpage/cmd/compute/takeover"
	"everpage/pageapi"
)

const giveUpAdvice = "\nif a server has run on the canceled directory and it is mounted, the nodes retain its pages until you run on its machine: everpage restore DIR --unmount --force"

func newHistoryGiveBack(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "give-back TAKE-OVER",
		Short: "Cancel a pending take-over, and return to the old primary",
		Long: `Lift the fence of "everpage restore --take-over", so that the nodes acknowledge the old primary
again. That command prints the ID of the take-over, and so does "everpage status".

The restored directory is never followed afterwards, and main lacks whatever its server has
committed. Stop that server, and remove the directory; a mount needs "everpage restore DIR --unmount
--force" first. Once the nodes have followed it, this command fails.`,
		Example: "  everpage history give-back k3vq7xw2hm5a",
		Args:    cobra.ExactArgs(1),
		RunE: g.connected(func(cmd *cobra.Command, args []string, client *pageapi.Client) error {
			outcome, err := takeover.GiveBack(cmd.Context(), client, args[0], false)
			if err != nil {
				return err
			}
			if outcome.Pending != nil {
				return errors.New(takeover.DescribeGiveBack(outcome) + giveUpAdvice)
			}
			return g.printf(cmd.OutOrStdout(), outcome, "%s\n", takeover.DescribeGiveBack(outcome)+giveUpAdvice)
		}),
	}
}
