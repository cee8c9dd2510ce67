package manual

import (
	"encoding/json"
	"regexp"
	"strings"
)

const (
	noAnswer     = "doctor reaches no node"
	detached     = "no primary is attached"
	nodeDown     = noAnswer + "|the node does not respond|the cluster has no leader|shard replicas are missing"
	notStreaming = "cannot connect to the primary|no WAL is being received|WAL is not being received"
	newBackup    = "no copy of the object store's encryption keys|the backup was never verified"
)

// trueFaults matches the faults that the steps of a page really bring about for a while.
var trueFaults = map[string][]string{
	"production":            {detached},
	"reference/primary":     {detached},
	"reference/sources":     {detached},
	"cluster":               {nodeDown, "no longer needed"},
	"reference/cluster":     {nodeDown, notStreaming},
	"storage":               {nodeDown, notStreaming, newBackup, "the node has no object store"},
	"reference/retention":   {nodeDown},
	"security":              {nodeDown},
	"restores":              {notStreaming},
	"reference/failover":    {notStreaming, "no longer needed"},
	"reference/replicas":    {notStreaming},
	"lost-primary":          {notStreaming, "a take-over is pending", "no longer needed"},
	"small-primary":         {detached, newBackup, notStreaming, "a take-over is pending"},
	"reference/small-disks": {notStreaming, "a take-over is pending", "no longer needed", newBackup},
	"upgrading":             {nodeDown, notStreaming, "no longer needed"},
	"troubleshooting":       {nodeDown, notStreaming, "no longer needed", newBackup},
}

// checkHealth runs doctor right after a command of a guide. It must report no fault that the guide has not caused.
func (r *reader) checkHealth(path string, c command) {
	if r.pasted || r.noDoctor || !strings.Contains(c.text, "everpage") || report.MatchString(c.text) {
		return
	}
	type fault struct{ Fault, Cause string }
	var v struct{ Checks []struct{ Faults []fault } }
	var faults []fault
	out, _ := r.run("node1#", "everpage doctor -o json 2>/dev/null")
	if err := json.Unmarshal([]byte(out), &v); err != nil {
		faults = append(faults, fault{noAnswer, out})
	}
	for _, check := range v.Checks {
		faults = append(faults, check.Faults...)
	}
	page := pageName(path)
	expected := regexp.MustCompile(strings.Join(append(trueFaults[page], "the disk is nearly full"), "|")) // the test machine's
	for _, f := range faults {
		if !expected.MatchString(f.Fault) {
			r.t.Errorf("%s:%d: after %s, doctor reports that %s: %s", path, c.line, c.text, f.Fault, f.Cause)
		}
	}
}
