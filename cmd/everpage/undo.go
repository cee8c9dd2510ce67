package main

import "github.com/spf13/cobra"

func newUndo(*globals) *cobra.Command {
	return &cobra.Command{Use: "undo", Short: "Revert a transaction and keep later work"}
}
