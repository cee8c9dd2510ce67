package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// usageError is a mistake in how a command was called.
type usageError struct{ error }

// explainUsage makes a command, and all commands below it, report wrong arguments as usage errors. A command that only
// has subcommands prints its help when it is called without one.
func explainUsage(c *cobra.Command) {
	if c.HasSubCommands() && !c.Runnable() {
		c.Args = cobra.NoArgs
		c.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	}
	if check := c.Args; check != nil {
		c.Args = func(cmd *cobra.Command, args []string) error {
			switch {
			case check(cmd, args) == nil:
				return nil
			case cmd.HasSubCommands():
				return unknownCommand(cmd, args[0])
			}
			return usageError{fmt.Errorf("%s\nUsage: %s", argumentProblem(cmd, check, args), cmd.UseLine())}
		}
	}
	for _, sub := range c.Commands() {
		explainUsage(sub)
	}
}

// argumentsFor accepts arguments in place of a repeatable flag. One with "=" is part of an unquoted connection string.
func argumentsFor(flag string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) (err error) {
		if cmd.Flags().Changed(flag) || strings.Contains(strings.Join(args, ""), "=") {
			return cobra.NoArgs(cmd, args)
		}
		for _, arg := range args {
			err = errors.Join(err, cmd.Flags().Set(flag, arg))
		}
		return err
	}
}

// argumentProblem names the first missing or surplus argument of a call that check has rejected.
func argumentProblem(cmd *cobra.Command, check cobra.PositionalArgs, args []string) string {
	if problem := missingValue(cmd.Flags()); problem != "" {
		return problem
	}
	for n := len(args) - 1; n >= 0; n-- {
		if check(cmd, args[:n]) != nil {
			continue
		}
		const advice = "; put a value that contains spaces in quotes"
		if strings.ContainsAny(args[n], "=@") { // probably part of a connection string, which may hold a password
			return "too many command-line arguments" + advice
		}
		return fmt.Sprintf("too many command-line arguments (first is %q)%s", args[n], advice)
	}
	if names := strings.Fields(cmd.Use)[1:]; len(args) < len(names) {
		return "missing argument " + names[len(args)]
	}
	return "missing argument"
}

// missingValue describes a flag that has taken the next flag for its value. It returns "" if there is none.
func missingValue(flags *pflag.FlagSet) (problem string) {
	flags.Visit(func(f *pflag.Flag) {
		given := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			given = list.GetSlice()
		}
		for _, value := range given {
			isLong := strings.HasPrefix(value, "--") && flags.Lookup(value[2:]) != nil
			isShort := len(value) == 2 && value[0] == '-' && flags.ShorthandLookup(value[1:]) != nil
			if isLong || isShort {
				kind, _ := pflag.UnquoteUsage(f)
				problem = fmt.Sprintf("--%s needs its %s, but is followed by %s", f.Name, kind, value)
			}
		}
	})
	return problem
}

// unknownCommand suggests the subcommands of parent with a similar name, and commands of that name elsewhere.
func unknownCommand(parent *cobra.Command, name string) error {
	var similar []string
	for _, near := range similarNames(parent, name) {
		similar = append(similar, parent.CommandPath()+" "+near)
	}
	var search func(c *cobra.Command)
	search = func(c *cobra.Command) {
		for _, sub := range c.Commands() {
			if (sub.Name() == name || sub.HasAlias(name)) && sub.IsAvailableCommand() {
				similar = append(similar, sub.CommandPath())
			}
			search(sub)
		}
	}
	search(parent.Root())
	return usageError{fmt.Errorf("unknown command %q for %q%s", name, parent.CommandPath(), didYouMean(similar))}
}

// flagError explains an error of the flag parser.
func flagError(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok || unknown.GetSpecifiedShortnames() != "" {
		return usageError{err}
	}
	if args := cmd.Flags().Args(); cmd.HasSubCommands() && len(args) > 0 { // the flag may be right for the command that was meant
		return unknownCommand(cmd, args[0])
	}
	if advice := flagAdvice(cmd, unknown.GetSpecifiedName()); advice != "" {
		return usageError{fmt.Errorf("%w; %s", err, advice)}
	}
	return usageError{fmt.Errorf("%w%s", err, didYouMean(similarFlags(cmd, unknown.GetSpecifiedName())))}
}

// similarFlags returns the flags of a command that are spelled almost like a name, with their dashes.
func similarFlags(cmd *cobra.Command, name string) []string {
	flags := &cobra.Command{} // cobra suggests only names of commands
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		flags.AddCommand(&cobra.Command{Use: "--" + f.Name, Hidden: f.Hidden, Run: func(*cobra.Command, []string) {}})
	})
	return similarNames(flags, "--"+name)
}

// targetWords are the flags by which people try to name a moment.
var targetWords = []string{"time", "lsn", "xid", "at", "as-of", "target", "target-time", "before", "after", "since", "until", "from", "to"}

// flagAdvice says how a command does what an unknown flag asks for. It returns "" if the flag may be a typing error.
func flagAdvice(cmd *cobra.Command, name string) string {
	has := func(flag string) bool { return cmd.Flags().Lookup(flag) != nil }
	isTarget := slices.Contains(targetWords, name)
	switch {
	case cmd.Name() == "restore" && (name == "table" || name == "schema"):
		return `restore writes a whole data directory, and "everpage rescue" recovers tables`
	case isTarget && cmd.Name() == "undo":
		return `undo reverts transactions: "everpage changes --from TIME" lists them, and --from TIME --touching TABLE selects them`
	case isTarget && has("from") && has("to"):
		return "specify a span with --from and --to"
	case isTarget && has("time"):
		return "specify one target with --time, --lsn, --xid or --name"
	case name == "time":
		return "this command takes no time"
	case name == "json", name == "csv" && cmd.Annotations[csvAnnotation] != "":
		return "use -o " + name
	case name == "format":
		return "-o selects the output format"
	case name == "dry-run":
		return "this command has no dry run, and nothing was done"
	}
	return ""
}

// similarNames returns the subcommands that begin with name or are closest to it, at most two edits away.
func similarNames(parent *cobra.Command, name string) (names []string) {
	for edits := 1; edits <= 2 && len(names) == 0 && len(strings.TrimLeft(name, "-")) > 2*(edits-1); edits++ {
		parent.SuggestionsMinimumDistance = edits
		names = parent.SuggestionsFor(name)
	}
	return slices.Compact(names)
}

func didYouMean(names []string) string {
	if len(names) == 0 {
		return ""
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = strconv.Quote(name)
	}
	return "; did you mean " + strings.Join(quoted, " or ") + "?"
}
