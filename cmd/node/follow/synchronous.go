package follow

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"everpage/cluster"
)

// standbyName is one name of synchronous_standby_names, as PostgreSQL's syncrep_scanner.l reads it.
var standbyName = regexp.MustCompile(`"(?:[^"]|"")*"|\*|[^\s,()"*]+`)

// waitsForUs tells whether commits would wait for ever, by synchronous_standby_names, without the standbys that are ours: too few others are left.
func waitsForUs(setting string, ours []string) bool {
	list, wanted := setting, 1
	if head, inside, ok := strings.Cut(setting, "("); ok {
		list = inside
		fields := strings.Fields(head)
		if len(fields) == 0 {
			return false
		}
		var err error
		if wanted, err = strconv.Atoi(fields[len(fields)-1]); err != nil {
			return false
		}
	}
	others, used := 0, false
	for _, name := range standbyName.FindAllString(list, -1) {
		if quoted, ok := strings.CutPrefix(name, `"`); ok {
			name = strings.ReplaceAll(strings.TrimSuffix(quoted, `"`), `""`, `"`)
		}
		// PostgreSQL compares them without case. An asterisk fits whoever is there, which may be us alone.
		if name == "*" || slices.ContainsFunc(ours, func(x string) bool { return strings.EqualFold(x, name) }) {
			used = true
		} else {
			others++
		}
	}
	return used && others < wanted
}

// refuseWaiting refuses to leave a primary whose commits would then hang. One that can't be asked has none that wait.
func refuseWaiting(ctx context.Context, s *cluster.State, conninfo string) error {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	server, where, err := identify(ctx, conninfo, backupName)
	if err != nil {
		return nil
	}
	var ours []string
	for _, n := range s.Nodes {
		ours = append(ours, n.Name)
	}
	if waitsForUs(server.SynchronousNames, ours) {
		return StateErrorf("commits on %s wait for Everpage nodes (synchronous_standby_names = '%s') and would hang; "+
			"remove the nodes from that setting first, or use --force", where, server.SynchronousNames)
	}
	return nil
}
