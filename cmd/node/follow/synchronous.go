package follow

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"everpage/cluster"
	"everpage/cluster/command"
)

// standbyName is one name of synchronous_standby_names, as PostgreSQL's syncrep_scanner.l reads it.
var standbyName = regexp.MustCompile(`"(?:[^"]|"")*"|\*|[^\s,()"*]+`)

// standbyCount matches what precedes a list of names in parentheses.
var standbyCount = regexp.MustCompile(`(?i)^\s*(?:(?:any|first)\s+)?(\d+)\s*\(`)

// parseStandbys reads synchronous_standby_names. wanted is the number of standbys that a commit waits for.
func parseStandbys(setting string) (s command.Standbys, wanted int) {
	wanted = 1
	if m := standbyCount.FindStringSubmatch(setting); m != nil {
		setting = setting[len(m[0]):]
		wanted, _ = strconv.Atoi(m[1]) // the largest int if out of range
	}
	for _, name := range standbyName.FindAllString(setting, -1) {
		if quoted, ok := strings.CutPrefix(name, `"`); ok {
			name = strings.ReplaceAll(strings.TrimSuffix(quoted, `"`), `""`, `"`)
		}
		if name == "*" {
			s.Any = wanted
		} else {
			s.Names = append(s.Names, name)
		}
	}
	return s, wanted
}

// waitsForUs tells whether commits would wait for ever, by synchronous_standby_names, without the standbys that are ours: too few others are left.
func waitsForUs(setting string, ours []string) bool {
	s, wanted := parseStandbys(setting)
	others := slices.DeleteFunc(slices.Clone(s.Names), command.Standbys{Names: ours}.Lists)
	// An asterisk fits whoever is there, which may be us alone.
	return (s.Any > 0 || len(others) < len(s.Names)) && len(others) < wanted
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
	for _, n := range s.Whole().Nodes {
		ours = append(ours, n.Name)
	}
	if waitsForUs(server.SynchronousNames, ours) {
		return StateErrorf("commits on %s wait for Everpage nodes (synchronous_standby_names = '%s') and would hang; "+
			"remove the nodes from that setting first, or use --force", where, server.SynchronousNames)
	}
	return nil
}
