package doctor

import (
	"slices"
	"strings"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file names the keys of the nodes' configuration files that have no effect on them. A probable mistake is a warning.
// Any other key is only mentioned, since a file may be shared with other commands.

func hasUnusedSettings(r *Report) bool {
	return slices.ContainsFunc(r.Status.GetNodes(), func(n *pb.NodeStatus) bool { return len(n.GetHealth().GetUnusedSettings()) > 0 })
}

func mistakenSettings(r *Report) (list []Fault) {
	for _, n := range r.Status.GetNodes() {
		for _, u := range n.GetHealth().GetUnusedSettings() {
			if u.Remedy == "" {
				continue
			}
			list = append(list, Fault{
				Node:    n.Name,
				Risk:    riskUnusedSettings,
				Fault:   "the node ignores a setting of its configuration file: " + strings.Join(u.Keys, ", "),
				Cause:   u.Reason,
				Cure:    u.Remedy,
				warning: true,
			})
		}
	}
	return list
}

// harmlessSettings is what the check says if it finds no mistake. It describes each key once, however many nodes have it.
func harmlessSettings(r *Report) string {
	var unused []string
	for _, n := range r.Status.GetNodes() {
		for _, u := range n.GetHealth().GetUnusedSettings() {
			text := strings.Join(u.Keys, ", ") + " (" + u.Reason + ")"
			if !slices.Contains(unused, text) {
				unused = append(unused, text)
			}
		}
	}
	return "the nodes use all keys of their files except " + strings.Join(unused, "; ")
}
