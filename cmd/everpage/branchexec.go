package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"everpage/cmd/everpage/internal/branchlist"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newBranchExec(g *globals) *cobra.Command {
	var verify verifyFlags
	f := &branchFlags{globals: g}
	c := &cobra.Command{
		Use:   "exec NAME -- COMMAND [ARGUMENT …]",
		Short: "Run a command that connects to a branch",
		Long: `Run a command with DATABASE_URL, PGHOST, PGPORT, PGUSER, PGPASSWORD and PGDATABASE set for a branch.
If the branch cannot be found or used, the command is not run, so it never falls back to its default
server. Variables that would select another server, such as PGHOSTADDR and PGSERVICE, are removed.
--verify-with changes DATABASE_URL as in "branch url", and sets PGSSLMODE and PGSSLROOTCERT.

A server that the command's own arguments or files name still takes precedence. Your shell expands
$DATABASE_URL too early, so to pass it as an argument, write: -- sh -c 'migrate "$DATABASE_URL"'

The command replaces this process: it receives the signals, and its exit status is the result.`,
		Example: `  everpage branch exec dev -- psql
  everpage branch exec pr-17 -- make migrate test`,
		DisableFlagsInUseLine: true,
		Args:                  cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
				return usageError{errors.New(`specify one branch, then "--", then the command`)}
			}
			if err := verify.check(cmd); err != nil {
				return err
			}
			b, err := f.findUsable(cmd.Context(), args[:1])
			if err != nil {
				return err
			}
			program, err := exec.LookPath(args[1])
			if err != nil {
				return err
			}
			host, port, _ := net.SplitHostPort(f.endpoint) // it has been checked
			host = cmp.Or(host, "localhost")               // to libpq, an empty value means the default server
			port = cmp.Or(port, "5433")
			v, err := verify.describe(cmd.Context(), g, b, net.JoinHostPort(host, port))
			if err != nil {
				return err
			}
			if err := cmd.Context().Err(); err != nil {
				return err
			}
			err = syscall.Exec(program, args[1:], branchEnvironment(os.Environ(), b, v, host, port))
			return fmt.Errorf("could not run %s: %w", program, err)
		},
	}
	f.endpointFlag(c)
	verify.flags(c)
	return c
}

// redirectingVariables select a server in spite of PGHOST and PGPORT. Debian's wrappers read PGCLUSTER, and pg_ctl PGDATA.
var redirectingVariables = []string{"PGHOSTADDR", "PGSERVICE", "PGCLUSTER", "PGDATA"}

// branchEnvironment returns an environment in which clients connect to a branch.
func branchEnvironment(inherited []string, b *pb.Branch, v branchlist.Branch, host, port string) (env []string) {
	set := map[string]string{
		"DATABASE_URL": v.URL,
		"PGHOST":       host,
		"PGPORT":       port,
		"PGUSER":       b.Login,
		"PGPASSWORD":   b.Password,
		"PGDATABASE":   b.Database,
	}
	if v.RootCert != "" {
		set["PGSSLMODE"] = "verify-full"
		set["PGSSLROOTCERT"] = v.RootCert
	}
	for _, entry := range inherited {
		name, _, _ := strings.Cut(entry, "=")
		if _, replaced := set[name]; !replaced && !slices.Contains(redirectingVariables, name) {
			env = append(env, entry)
		}
	}
	for name, value := range set {
		env = append(env, name+"="+value)
	}
	return env
}
