package doctor

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/internal/advice"
	"everpage/cmd/internal/session"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file has the findings about synchronous_standby_names.

// standbyList matches that setting if it has a number of standbys.
var standbyList = regexp.MustCompile(`(?is)^\s*(?:any|first)?\s*(\d+)\s*\((.*)\)`)

// primaryCheck returns one of the attach checks, or nil.
func primaryCheck(r *Report, name string) *pb.Preflight {
	for _, c := range r.Primary {
		if c.Name == name {
			return c
		}
	}
	return nil
}

// standbyNames returns the primary's setting.
func standbyNames(r *Report) (setting string, known bool) {
	c := primaryCheck(r, "synchronous_standby_names")
	if c == nil || followed(r) != "primary" {
		return "", false
	}
	if c.Level != "ok" {
		return "", true
	}
	return c.Message, true
}

// needsNodes reports whether a setting names too few other standbys to confirm a commit without a node.
func needsNodes(r *Report, setting string) bool {
	quorum, others := 1, 0
	if match := standbyList.FindStringSubmatch(setting); match != nil {
		quorum, _ = strconv.Atoi(match[1]) // PostgreSQL has accepted it
		setting = match[2]
	}
	for name := range strings.SplitSeq(setting, ",") {
		name = strings.Trim(strings.TrimSpace(name), `"`)
		isNamed := func(n *pb.NodeStatus) bool { return strings.EqualFold(n.Name, name) }
		if name != "*" && !slices.ContainsFunc(r.Status.GetNodes(), isNamed) {
			others++
		}
	}
	return setting != "" && others < quorum
}

// setOnServer returns the statements that change a setting of a running server.
func setOnServer(name, value string) string {
	return "ALTER SYSTEM SET " + name + " = " + session.Literal(value) + "; SELECT pg_reload_conf();"
}

func setStandbyNames(setting string) string { return setOnServer("synchronous_standby_names", setting) }

// newHistory returns the steps that start a new history. The nodes refuse that while commits wait for them.
func newHistory(r *Report) string {
	if sendsWAL(r) {
		return advice.NewHistoryOfManaged + "."
	}
	attach := "everpage attach CONNINFO --new-history --wait"
	if followed(r) == "standby" {
		attach += " --from-standby"
	}
	setting, _ := standbyNames(r)
	if setting == "" {
		return fmt.Sprintf("run %q.", attach)
	}
	return fmt.Sprintf("on the primary: %s then run %q; then on the primary: %s", setStandbyNames(""), attach, setStandbyNames(setting))
}

func takesBaseBackup(r *Report) bool {
	return slices.ContainsFunc(r.Status.GetNodes(), func(n *pb.NodeStatus) bool { return n.FollowState == "importing" })
}

func backupHoldsCommits(r *Report) bool {
	setting, _ := standbyNames(r)
	return takesBaseBackup(r) && needsNodes(r, setting)
}

func heldCommits(r *Report) []Fault {
	setting, _ := standbyNames(r)
	return []Fault{{
		Fault: "commits wait until the base backup is complete", warning: true,
		Cause: fmt.Sprintf("synchronous_standby_names is '%s', and the nodes confirm no commit during a base backup", setting),
		Cure: "to let commits through, with only the primary's disk to protect them, run there: " + setStandbyNames("") +
			" Once the nodes stream again: " + setStandbyNames(setting),
	}}
}

// asynchronousFaults warns of a small primary that cannot move with all of its commits.
func asynchronousFaults(r *Report) []Fault {
	setting, known := standbyNames(r)
	if !known || needsNodes(r, setting) || !slices.ContainsFunc(mountsOf(r), mount.isSmallPrimary) {
		return nil
	}
	return []Fault{{
		Fault: "the commits of the mounted primary do not wait for the nodes", warning: true,
		Cause: fmt.Sprintf("synchronous_standby_names is '%s', so a take-over could lose the last ones", setting),
		Cure:  "while the nodes stream, run on the primary: " + setStandbyNames(suggestedQuorum(r.Status.GetNodes())),
	}}
}

// suggestedQuorum names at most three nodes, since each named one streams from the primary. It prefers those that do
// so already.
func suggestedQuorum(nodes []*pb.NodeStatus) string {
	var direct, fed, down []string
	for _, n := range nodes {
		name := `"` + n.Name + `"` // a node's name has only letters, digits and underscores
		switch {
		case !n.Alive:
			down = append(down, name)
		case Feeder(nodes, n) != "":
			fed = append(fed, name)
		default:
			direct = append(direct, name)
		}
	}
	names := slices.Concat(direct, fed, down)
	names = names[:min(len(names), 3)]
	return fmt.Sprintf("ANY %d (%s)", (len(names)+1)/2, strings.Join(names, ", "))
}
