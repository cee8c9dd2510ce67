package main

import "github.com/spf13/cobra"

func newDiff(*globals) *cobra.Command {
	return &cobra.Command{Use: "diff", Short: "Compare the rows of a table at two points in time"}
}
