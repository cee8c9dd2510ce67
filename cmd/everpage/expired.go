package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"everpage/cmd/target"
	"everpage/pageapi"
)

// suggestTime adds a usable time to the refusal of an expired --time on main. It returns any other error as it is.
func (g *globals) suggestTime(ctx context.Context, cmd *cobra.Command, failure error) error {
	given := cmd.Flags().Changed
	if exitCode(failure) != exitOutOfWindow || !given("time") || given("branch") || given("from") || given(fromStoreFlag) {
		return failure
	}
	alone := *g
	alone.others = nil
	var advice string
	err := alone.withClient(ctx, func(ctx context.Context, c *pageapi.Client) (err error) {
		advice, err = target.AdviseOnExpired(ctx, c)
		return err
	})
	if err != nil || advice == "" { // it is only a hint
		return failure
	}
	return fmt.Errorf("%w\n%s", failure, advice)
}
