package main

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// nodeKeys mark a configuration file as a node's. The key listen does not, because "everpage sql" has it too.
var nodeKeys = []string{"data", "raft", "gossip", "join", "attach-primary"}

// useNodeFile points a command that has no server at the node that its configuration file describes. It removes the key
// listen, which the SQL endpoint would mistake for its own.
//
// Scripts may share listen between the endpoint and other commands, so a doubt about the node causes only a warning.
func (g *globals) useNodeFile(cmd *cobra.Command, file map[string]fileValue) {
	has := func(key string) bool {
		_, ok := file[key]
		return ok
	}
	_, _, inEnvironment := fromEnv("server")
	if cmd.CommandPath() == "everpage serve" || cmd.Flags().Changed("server") || inEnvironment || has("server") {
		return
	}
	isEndpoint := cmd.CommandPath() == "everpage sql"
	if !slices.ContainsFunc(nodeKeys, has) {
		if has("listen") && !isEndpoint {
			g.warnOfServer(cmd, fmt.Errorf("%s has listen but no data, so that address may be a node's or an SQL endpoint's", g.config))
		}
		return
	}
	listen := strings.TrimSpace(strings.Join(file["listen"], ","))
	delete(file, "listen")
	local, err := g.ofLocalNode(listen)
	if err != nil {
		g.warnOfServer(cmd, fmt.Errorf("%s: %w", g.config, err))
		return
	}
	g.server = local.server
	if env, other, ok := fromEnv("listen"); ok && !isEndpoint && portOf(other) != portOf(g.server) {
		g.warnOfServer(cmd, fmt.Errorf("%s and %s disagree about the node's port", g.config, env))
	}
}

func (g *globals) warnOfServer(cmd *cobra.Command, doubt error) {
	fmt.Fprintf(cmd.ErrOrStderr(), "warning: %v; using the node at %s unless you set --server, or the key server\n", doubt, g.server)
}

// portOf returns "" for an invalid address.
func portOf(address string) string {
	_, port, _ := net.SplitHostPort(strings.TrimSpace(address))
	return port
}
