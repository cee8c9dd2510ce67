package main

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestStatusNamesNodesThatAreDown(t *testing.T) {
	st := &pb.StatusResponse{Follow: &pb.FollowStatus{}, Nodes: []*pb.NodeStatus{
		{Name: "well", Alive: true, Version: "1.0"}, {Name: "paused", Alive: true}, {Name: "dead"},
	}}
	var status, list strings.Builder
	if err := printStatus(&status, st, ""); err != nil {
		t.Fatal(err)
	}
	var nodes nodesView
	for _, n := range st.Nodes {
		nodes.Nodes = append(nodes.Nodes, nodeJSON(n, st.Nodes))
	}
	if err := printNodes(&list, nodes); err != nil {
		t.Fatal(err)
	}
	encoded, err := json.Marshal(statusJSON(st))
	if err != nil {
		t.Fatal(err)
	}
	for text, patterns := range map[string][]string{
		status.String(): {`well .* up\n`, `paused[ -]+not responding\n`, `dead[ -]+unreachable\n`},
		list.String():   {`paused +not responding`, `dead +unreachable`},
		string(encoded): {`{"name":"paused","alive":true,"condition":"not responding"}`, `{"name":"dead","condition":"unreachable"}`},
	} {
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(text) {
				t.Errorf("%s is missing in:\n%s", pattern, text)
			}
		}
	}
}

func TestStatusGivesAdviceOnceAndIndented(t *testing.T) {
	follow := &pb.FollowStatus{
		State: "stopped", Message: "another system\nIf an empty server",
		Warnings: []string{"node node1: another system; If an empty server"},
	}
	var out strings.Builder
	if err := printStatus(&out, &pb.StatusResponse{Follow: follow}, ""); err != nil {
		t.Fatal(err)
	}
	text := out.String()
	if strings.Count(text, "If an empty") != 1 || !strings.Contains(text, "  If an empty") || !strings.Contains(text, "node node1: another system") {
		t.Errorf("got:\n%s", text)
	}
}
