package main

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/pflag"

	"everpage/cmd/target"
	"everpage/pageapi"
)

const momentHelp = target.Help

// targetFlags choose a point in history.
type targetFlags struct{ target.Spec }

func (t *targetFlags) flags(f *pflag.FlagSet) {
	f.StringVar(&t.LSN, "lsn", "", "target `LSN`; includes every record that ends at or before it (default: the latest commit)")
	f.StringVar(&t.Time, "time", "", "target `time`, such as '2026-03-01 12:00:00 CET', 'yesterday 14:00' or '10 minutes ago'; stops just before the first later commit")
	f.StringVar(&t.Branch, "branch", "main", branchUsage)
	f.StringVar(&t.XID, "xid", "", "target transaction `ID`; stops just after its commit or rollback")
	f.StringVar(&t.Name, "name", "", "`name` of a kept point, or of a restore point from pg_create_restore_point(); of several restore points the first is used")
	f.BoolVar(&t.Before, "before", false, "exclude the target: stop just before the commit, the restore point, or the record that ends at the LSN")
}

// readFlags are the target flags of reads, which stay on one lineage.
func (t *targetFlags) readFlags(f *pflag.FlagSet) {
	t.flags(f)
	commandLineOnly(f, "xid", "name", "before") // a setting for restores must not change what is read
}

// allFlags are the target flags of restore.
func (t *targetFlags) allFlags(f *pflag.FlagSet) {
	t.flags(f)
	f.Lookup("branch").Usage = branchUsage + " (default: main, or the only other lineage that contains the target)"
	f.Lookup("branch").DefValue = ""
	t.Branch, t.Anywhere = "", true
}

// setMoment takes the target from a command's optional last argument.
func (t *targetFlags) setMoment(args []string) error {
	if len(args) == 0 {
		return nil
	}
	if t.HasPoint() {
		return usageError{fmt.Errorf("unexpected second target %q: specify only one, and put a time that contains spaces in quotes", args[0])}
	}
	t.Text = &args[0]
	return nil
}

// spanFlags choose a part of one lineage.
type spanFlags struct{ target.SpanSpec }

// flags adds --from, --to and --branch. fromDefault describes the default of --from, if it has one.
func (s *spanFlags) flags(f *pflag.FlagSet, fromDefault string) {
	usage := "`target` at which the span begins"
	if fromDefault != "" {
		usage += " (default: " + fromDefault + ")"
	}
	f.StringVar(&s.From, "from", "", usage)
	f.StringVar(&s.To, "to", "", "`target` at which the span ends (default: now)")
	f.StringVar(&s.Branch, "branch", "", branchUsage+" (default: main, or the only other lineage that contains --to)")
}

// targets returns the resolver of a command. holder names the command in its leases.
func (g *globals) targets(c *pageapi.Client, holder string) *target.Resolver {
	return &target.Resolver{Client: c, Timeout: g.timeout, Holder: holder, Messages: os.Stderr, Quiet: g.quiet, ArchiveOnly: g.backup != nil}
}

// withTarget is withClient for a short request at a target. The request's timeout begins when the target is resolved.
func (g *globals) withTarget(ctx context.Context, at targetFlags, fn func(context.Context, *pageapi.Client, pageapi.Position) error) error {
	return g.withClient(ctx, func(_ context.Context, c *pageapi.Client) error {
		pos, err := g.targets(c, "read").Position(ctx, at.Spec)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, g.timeout)
		defer cancel()
		return fn(ctx, c, pos)
	})
}
