package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/hint"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// oneServer matches how a node describes its primary, unless the connection string lists several servers.
var oneServer = regexp.MustCompile(`^(\S+) port (\d+) as `)

// scriptStep says how to run the script of an undo. The command always names a server, since psql's default one may be
// another.
func (u *undoFlags) scriptStep(cmd *cobra.Command, g *globals, database string) nextStep {
	script := fmt.Sprintf("-X -f %s %s", hint.Quote(u.file), hint.QuoteName(psqlDatabase(database)))
	if g.branch != "" {
		command := fmt.Sprintf("everpage branch exec %s --server %s%s -- psql %s", g.branch, hint.Quote(g.server), g.accessFlags(), script)
		return nextStep{"Wrote the script. To run it:", []string{command}}
	}
	host, port := "HOST", "PORT"
	if m := oneServer.FindStringSubmatch(g.followedPrimary(cmd.Context())); m != nil && u.span.Branch == "main" {
		host, port = m[1], m[2]
	}
	command := fmt.Sprintf("psql -h %s -p %s -U postgres %s", hint.Quote(host), hint.Quote(port), script)
	return nextStep{"Wrote the script. To run it as a superuser:", []string{command}}
}

// followedPrimary returns the nodes' description of the primary. It is empty if they follow none or a
// standby, or do not answer.
func (g *globals) followedPrimary(ctx context.Context) string {
	status, err := callAdmin(ctx, g, pb.AdminServiceClient.Status, &pb.StatusRequest{})
	follow := status.GetFollow()
	if err != nil || follow.GetStandby() != nil || follow.GetState() == "detached" {
		return ""
	}
	return follow.GetPrimary()
}

// psqlDatabase returns the argument for a database, whose name psql might take for an option or a connection string.
func psqlDatabase(name string) string {
	if !strings.ContainsAny(name, "=:") && !strings.HasPrefix(name, "-") {
		return name
	}
	return "dbname='" + strings.NewReplacer(`\`, `\\`, "'", `\'`).Replace(name) + "'"
}
