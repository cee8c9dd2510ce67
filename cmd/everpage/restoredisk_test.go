package main

import (
	"os"
	"strings"
	"testing"

	"everpage/cmd/clone"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestOnlyThePrimarysLimitIsInherited(t *testing.T) {
	var m *pb.MountStatus
	for name, c := range map[string]struct {
		change func()
		want   bool
	}{
		"same":       {func() {}, true},
		"smaller":    {func() { m.Report.LimitBytes-- }, true},
		"larger":     {func() { m.Report.LimitBytes++ }, false},
		"no limit":   {func() { m.Report.KeepsLimit = false }, false},
		"standby":    {func() { m.Report.Role = "standby" }, false},
		"superseded": {func() { m.Superseded = true }, false},
		"given back": {func() { m.Report.Timeline++ }, false},
		"no mount":   {func() { m = nil }, false},
	} {
		m = &pb.MountStatus{Report: &pb.MountReport{Role: "primary", KeepsLimit: true, Timeline: 2, LimitBytes: 100}}
		c.change()
		status := &pb.StatusResponse{Follow: &pb.FollowStatus{Timeline: 2}, Leases: []*pb.LeaseStatus{{Mount: m}}}
		if got := hasPrimaryWithin(status, 100); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestRemountPrintsNoTotalWithALimit(t *testing.T) {
	for limit, want := range map[int64]string{0: "for 147 MB of 147 MB\n", 96 << 20: "for 147 MB; its limit"} {
		var out strings.Builder
		err := mountedDirectory{State: directoryDependent, Total: 147 << 20, Limit: limit}.print(&out)
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("got %q, %v; want %q", out.String(), err, want)
		}
	}
}

func TestLeftoversExist(t *testing.T) {
	kept, dropped := t.TempDir(), t.TempDir()
	c := &clone.Clone{Dir: t.TempDir(), Tablespaces: []string{kept, dropped}}
	want := []string{clone.OverlayOf(c.Dir), kept + "/.everpage"}
	for _, dir := range want {
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if got := leftovers(c); len(got) != len(want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
