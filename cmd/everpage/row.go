package main

import "github.com/spf13/cobra"

func newRow(*globals) *cobra.Command {
	return &cobra.Command{Use: "row", Short: "Inspect the history of a row"}
}
