package doctor

import (
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestMountFaults(t *testing.T) {
	replica := &pb.MountReport{Role: "standby", RemoteBytes: 900, TotalBytes: 1000, UsedBytes: 100, LimitBytes: 200}
	primary := &pb.MountReport{Role: "primary", RemoteBytes: 750, TotalBytes: 1000}
	for _, c := range []struct {
		mount   *pb.MountStatus
		text    string // of the first finding; empty if there is none
		warning bool
	}{
		{&pb.MountStatus{Report: replica, History: "held", SilentSeconds: 70, Unstored: "WAL", UnstoredSeconds: 5}, "", false},
		{&pb.MountStatus{Report: &pb.MountReport{Role: "branch"}, SilentSeconds: 700}, "", false},
		{&pb.MountStatus{Report: primary}, "(25%)", true},
		{&pb.MountStatus{Report: primary, Unstored: "WAL", UnstoredSeconds: 90}, "still lacks WAL", false},
		{&pb.MountStatus{Report: &pb.MountReport{Role: "copy", Problem: "the rest does not fit"}}, "does not fit", false},
		{&pb.MountStatus{Report: replica, SilentSeconds: 700}, "end-lease 7 --force", true},
		{&pb.MountStatus{Report: replica, History: "released"}, "24 hours", true},
		{&pb.MountStatus{Report: replica, History: "lost"}, "has expired", false},
	} {
		found := newMount(&pb.LeaseStatus{Lease: 7, Holder: "/srv/pg on db1", Mount: c.mount}, &Report{}).faults()
		if (len(found) == 0) != (c.text == "") {
			t.Errorf("%v: found %+v", c.mount, found)
		} else if c.text != "" && (found[0].warning != c.warning || !strings.Contains(found[0].Cause+found[0].Cure, c.text)) {
			t.Errorf("%v: found %+v, want %q", c.mount, found[0], c.text)
		}
	}
}

func TestUnreachablePrimaryPointsToTheGuide(t *testing.T) {
	found := primary(&Report{PrimaryError: "connection refused"})
	if len(found) != 1 || !strings.Contains(found[0].Cure, "restores.md") {
		t.Errorf("found %+v", found)
	}
}

func TestDirectoryOfAHolder(t *testing.T) {
	for holder, want := range map[string]string{
		"/srv/my pg on db1":                           "'/srv/my pg'",
		"/srv/a on b on db1":                          "DIR",
		`/srv/\xff on db1`:                            "DIR",
		"--force on db1":                              "DIR",
		"/srv/a on " + strings.Repeat("b", maxHolder): "DIR",
	} {
		if got := directoryOf(holder); got != want {
			t.Errorf("%q: got %s, want %s", holder, got, want)
		}
	}
}

func TestMountProgressNamesTheCache(t *testing.T) {
	for cache, want := range map[int64]string{300: "of which it caches 300 bytes", 2000: "of which it caches 900 bytes"} {
		got := MountProgress(&pb.MountReport{RemoteBytes: 900, LimitBytes: 5000, Usage: &pb.MountUsage{CacheBytes: cache}})
		if !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestMountsNeedFullPageWrites(t *testing.T) {
	for role, want := range map[string]int{"primary": 1, "standby": 1, "copy": 0, "branch": 0} {
		r := &Report{Status: &pb.StatusResponse{Leases: []*pb.LeaseStatus{{Mount: &pb.MountStatus{Report: &pb.MountReport{Role: role}}}}}}
		r.Primary = []*pb.Preflight{{Name: "full_page_writes", Level: "ok", Message: "on"}}
		if found := tornPageFaults(r); len(found) != 0 {
			t.Errorf("%s: found %+v", role, found)
		}
		r.Primary[0].Value = "off"
		if found := tornPageFaults(r); len(found) != want || (want > 0 && found[0].warning) {
			t.Errorf("%s without page images: found %+v", role, found)
		}
	}
}

func TestRefusedMountIsAFaultUnlessItsOriginalReports(t *testing.T) {
	health := &pb.NodeHealth{RefusedMounts: []*pb.RefusedMount{{Holder: "/srv/pg on db1", Reason: "why", Seconds: 60}}}
	for silent, warning := range map[float64]bool{5: true, 90: false} {
		r := &Report{Status: &pb.StatusResponse{
			Nodes:  []*pb.NodeStatus{{Health: health}, {Health: health}},
			Leases: []*pb.LeaseStatus{{Holder: "/srv/pg on db1", Mount: &pb.MountStatus{SilentSeconds: silent}}},
		}}
		if found := refusedMounts(r); len(found) != 1 || found[0].warning != warning {
			t.Errorf("silent for %v s: found %+v", silent, found)
		}
	}
}

func TestDiskThatOthersHaveFilled(t *testing.T) {
	for free, want := range map[int64]string{6000: "", 2000: "cannot hold its limit", 400: "is full"} {
		report := &pb.MountReport{Role: "primary", KeepsLimit: true, UsedBytes: 5000, LimitBytes: 10000, Usage: &pb.MountUsage{FreeBytes: free}}
		found := newMount(&pb.LeaseStatus{Mount: &pb.MountStatus{Report: report}}, &Report{}).faults()
		if (len(found) == 0) != (want == "") {
			t.Errorf("with %d bytes free: found %+v", free, found)
		} else if want != "" && (!strings.HasSuffix(found[0].Fault, want) || found[0].warning == (want == "is full")) {
			t.Errorf("with %d bytes free: found %+v, want %q", free, found[0], want)
		}
	}
}

func TestReplacedMountsAreOneFinding(t *testing.T) {
	r := &Report{Status: &pb.StatusResponse{}}
	for i, mismatch := range []string{"", "block 1", "", ""} {
		report := &pb.MountReport{Role: "primary", KeepsLimit: true, Mismatch: mismatch}
		r.Status.Leases = append(r.Status.Leases, &pb.LeaseStatus{Lease: uint64(i + 1), Mount: &pb.MountStatus{Superseded: true, Report: report}})
	}
	found := mounts(r)
	if len(found) != 2 || !strings.HasPrefix(found[1].Fault, "3 mounted primaries") || !strings.HasSuffix(found[1].Cure, "end-lease --replaced --force") {
		t.Errorf("found %+v", found)
	}
}
