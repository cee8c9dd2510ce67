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

// useNodeFile points a command that has no server at the node that its configuration file describes. It removes the keys
// that the command would mistake for its own.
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
			g.serverErr = fmt.Errorf("%s has listen but no data, so that address may be a node's or an SQL endpoint's", g.config)
		}
		return
	}
	listen := strings.TrimSpace(strings.Join(file["listen"], ","))
	delete(file, "listen")
	if !isEndpoint { // which presents the node's certificate to its clients, as it does in serve
		delete(file, "tls-cert")
		delete(file, "tls-key")
	}
	local, err := g.ofLocalNode(listen)
	if err != nil {
		g.serverErr = fmt.Errorf("%s: %w", g.config, err)
		return
	}
	g.server = local.server
	if env, other, ok := fromEnv("listen"); ok && !isEndpoint && portOf(other) != portOf(g.server) {
		g.serverErr = fmt.Errorf("%s and %s disagree about the node's port", g.config, env)
	}
}

// portOf returns "" for an invalid address.
func portOf(address string) string {
	_, port, _ := net.SplitHostPort(strings.TrimSpace(address))
	return port
}
