package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/prepare"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// reportDryRun prints the result of attach --dry-run. failure is the node's error if it could check nothing.
func (a *attachFlags) reportDryRun(cmd *cobra.Command, g *globals, conninfo string, checks []*pb.Preflight, failure error) error {
	r := prepare.Request{Conninfo: conninfo, Standby: a.fromStandby, AllowFrom: a.allowFrom, Checks: checks}
	if failure != nil {
		if !prepare.LoginRefused(failure) || (g.output == "json" && !a.script) {
			return failure
		}
		r.Refusal = failure.Error()
	}
	if a.script {
		return printScriptOnly(cmd, g, r)
	}
	if err := g.print(cmd.OutOrStdout(), checks, func(w io.Writer) error { return printChecks(w, r) }); err != nil {
		return err
	}
	if failure != nil {
		return failure
	}
	warnOfLacks(cmd.Context(), cmd.ErrOrStderr())
	if g.output == "json" {
		return failedChecks(checks)
	}
	for _, c := range checks {
		if c.Level == "error" {
			return fmt.Errorf("attach would fail: %s; see the table for the cause", c.Name)
		}
	}
	return nil
}

// printScriptOnly prints nothing if the script is not enough, since its output may be piped to psql.
func printScriptOnly(cmd *cobra.Command, g *globals, r prepare.Request) error {
	if err := failedChecks(prepare.Remaining(r.Checks)); err != nil {
		return err
	}
	script, err := prepare.Script(r)
	if err != nil {
		return usageError{fmt.Errorf("cannot write the script: %w", err)}
	}
	if r.Refusal != "" && !g.quiet {
		fmt.Fprintln(cmd.ErrOrStderr(), "note: the node cannot log in yet; after the script has run, --dry-run can check the server")
	}
	v := struct {
		Script string `json:"script"`
	}{cmp.Or(script, "-- The server needs no changes.\n")}
	return g.printf(cmd.OutOrStdout(), v, "%s", v.Script)
}

// printChecks prints the table of checks, the remedies that the script lacks, and the script.
func printChecks(w io.Writer, r prepare.Request) error {
	rows := [][]string{{"CHECK", "RESULT", "DETAIL"}}
	for _, c := range r.Checks {
		rows = append(rows, []string{c.Name, c.Level, c.Message})
	}
	if r.Refusal != "" {
		rows = append(rows, []string{"login", "error", "the server refuses the node, so nothing else could be checked"})
	}
	if err := columns(w, rows...); err != nil {
		return err
	}
	script, scriptErr := prepare.Script(r)
	for _, c := range r.Checks {
		if c.Remedy != "" && (scriptErr != nil || !prepare.Covers(c)) {
			fmt.Fprintf(w, "\n%s:\n%s\n", c.Name, c.Remedy)
		}
	}
	switch {
	case scriptErr != nil:
		fmt.Fprintf(w, "\nThere is no script for these changes, because %v.\n", scriptErr)
	case script != "":
		fmt.Fprintf(w, "\n-- To save the following or pipe it to psql, add --script.\n%s\n", script)
	}
	return nil
}

func failedChecks(checks []*pb.Preflight) error {
	for _, c := range checks {
		if c.Level == "error" {
			return errors.New("attach would fail: " + c.Name + ": " + c.Message)
		}
	}
	return nil
}
