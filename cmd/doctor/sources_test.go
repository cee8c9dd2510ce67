package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func healthySource(name string) Source {
	s := Source{Status: &pb.SourceStatus{Name: name}, Report: healthy()}
	for _, n := range s.Report.Status.Nodes {
		s.Status.Hosts = append(s.Status.Hosts, &pb.SourceHost{Node: n.Name, Condition: "running", Progress: &pb.SourceProgress{State: "streaming", LocalBytes: 20 << 30}})
	}
	return s
}

func TestFaultsOfSources(t *testing.T) {
	// fail makes a source fail on node2, which then reports nothing of it.
	fail := func(s *Source, condition string) {
		s.Status.Hosts[1] = &pb.SourceHost{Node: "node2", Condition: condition, Failure: "no space left"}
		s.Report.Status.Nodes[1].Health = nil
	}
	for _, c := range []struct {
		what  string
		spoil func(cluster *Report, first, second *Source)
		want  string // "check/source/node" of each fault
		text  string // in the causes and cures
	}{
		{"healthy", func(*Report, *Source, *Source) {}, "", ""},
		{"dead primary", func(_ *Report, _, s *Source) { s.Report.PrimaryError = "refused" }, "primary/billing/", "everpage attach --source billing CONNINFO"},
		{"both dead", func(_ *Report, f, s *Source) { f.Report.PrimaryError, s.Report.PrimaryError = "refused", "refused" }, "primary/default/ primary/billing/", "--source default"},
		{"stopped on a node", func(_ *Report, _, s *Source) { fail(s, "stopped") }, "sources/billing/node2", "no space left"},
		{"hangs on a node", func(_ *Report, _, s *Source) { fail(s, "silent") }, "sources/billing/node2", "hangs"},
		{"slow once", func(_ *Report, _, s *Source) { s.Status.Hosts[1].Condition = "silent" }, "", ""},
		{"starting", func(_ *Report, _, s *Source) { fail(s, "starting") }, "", ""},
		{"no WAL on another node", func(_ *Report, _, s *Source) { s.Status.Hosts[1].Progress.State = "stopped" }, "sources/billing/node2", "--source billing"},
		{"not queried", func(_ *Report, _, s *Source) { s.Report, s.Error = nil, "no host responds" }, "sources/billing/", "no host responds"},
		{"node away", func(r *Report, f, s *Source) {
			for _, r := range []*Report{r, f.Report, s.Report} {
				r.Status.Nodes[1].Alive, r.Status.Nodes[1].Health = false, nil
			}
			fail(s, "silent")
		}, "nodes//node2", "everpage node remove node2"},
		{"disk nearly full", func(r *Report, f, s *Source) {
			for _, r := range []*Report{r, f.Report, s.Report} {
				r.Status.Nodes[1].DiskFreeBytes = 1 << 30
			}
		}, "disk//node2", "the page store uses 20 GB"},
		{"write error of the default source", func(r *Report, f, _ *Source) {
			r.Status.Nodes[0].Health.WriteError, f.Report.Status.Nodes[0].Health.WriteError = "EIO", "EIO"
		}, "disk/default/node1", "EIO"},
		{"unfit bucket", func(_ *Report, f, s *Source) {
			f.Report.Stores[0].Problems = []*pb.StoreProblem{{What: "it ignores If-None-Match"}}
			s.Report.Stores[1].Problems = f.Report.Stores[0].Problems
		}, "object store//node1", "If-None-Match"},
	} {
		cluster, sources := healthy(), []Source{healthySource("default"), healthySource("billing")}
		c.spoil(cluster, &sources[0], &sources[1])
		var got, names []string
		var text strings.Builder
		for _, result := range RunSources(cluster, sources) {
			if slices.Contains(names, result.Name) {
				t.Errorf("%s: check %s is listed twice", c.what, result.Name)
			}
			names = append(names, result.Name)
			for _, f := range result.Faults {
				got = append(got, f.Check+"/"+f.Source+"/"+f.Node)
				fmt.Fprintln(&text, f.Cause, f.Cure)
			}
			if seen := len(result.Unchecked) == 0; c.what == "healthy" && !seen || c.what == "not queried" && result.Name == "damage" && seen {
				t.Errorf("%s: %+v", c.what, result)
			}
		}
		if strings.Join(got, " ") != c.want || !strings.Contains(text.String(), c.text) {
			t.Errorf("%s: %q, want %q with %q:\n%s", c.what, got, c.want, c.text, &text)
		}
	}
	if results := RunSources(healthy(), nil); !slices.ContainsFunc(results, func(r Result) bool { return len(r.Faults) > 0 }) {
		t.Error("a cluster whose sources were all removed passes")
	}
}
