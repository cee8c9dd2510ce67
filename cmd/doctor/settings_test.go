package doctor

import (
	"errors"
	"slices"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func resultNamed(r *Report, name string) (result Result, applies bool) {
	results := Run(r)
	i := slices.IndexFunc(results, func(c Result) bool { return c.Name == name })
	if i < 0 {
		return Result{}, false
	}
	return results[i], true
}

func TestOnlyMistakenSettingsAreWarnings(t *testing.T) {
	r := healthy()
	if _, applies := resultNamed(r, "settings"); applies {
		t.Error("the check applies without an unused key")
	}
	health := r.Status.Nodes[0].Health
	health.UnusedSettings = []*pb.UnusedSetting{{Keys: []string{"accept-risk"}, Reason: "of doctor"}}
	if c, _ := resultNamed(r, "settings"); len(c.Warnings) > 0 || !strings.Contains(c.What, "accept-risk (of doctor)") {
		t.Errorf("a shared key: %+v", c)
	}
	health.UnusedSettings = append(health.UnusedSettings, &pb.UnusedSetting{Keys: []string{"daily", "monthly"}, Remedy: "run it"})
	if c, _ := resultNamed(r, "settings"); len(c.Faults) > 0 || len(c.Warnings) != 1 || !strings.HasSuffix(c.Warnings[0].Fault, "daily, monthly") {
		t.Errorf("a mistake: %+v", c)
	}
}

func TestMissingDumpIsAWarning(t *testing.T) {
	r := healthy()
	r.Status.Follow.Major = 17
	r.DumpError = errors.New("not found")
	if c, _ := resultNamed(r, "pg_dump"); len(c.Faults) > 0 || len(c.Warnings) != 1 || !strings.Contains(c.Warnings[0].Cure, "postgresql-client-17") {
		t.Errorf("%+v", c)
	}
}
