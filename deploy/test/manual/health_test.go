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
	expected := regexp.MustCompile(strings.Join(append([]string{"the disk is nearly full"}, manual.trueFaults[path]...), "|")) // the test machine's
	for _, f := range faults {
		if !expected.MatchString(f.Fault) {
			r.t.Errorf("%s:%d: after %s, doctor reports that %s: %s", path, c.line, c.text, f.Fault, f.Cause)
		}
	}
}
