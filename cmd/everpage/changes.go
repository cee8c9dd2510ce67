package main

import "github.com/spf13/cobra"

func newChanges(*globals) *cobra.Command {
	return &cobra.Command{Use: "changes", Short: "Show what transactions changed"}
}
