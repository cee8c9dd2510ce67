package rpc

import (
	"strings"
	"testing"
	"time"

	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestWhoEndsALease(t *testing.T) {
	l, bob := &fsm.Lease{Owner: "ann", Seconds: 60}, pki.Known(pki.Reader, "bob")
	for _, who := range []pki.Identity{pki.Known(pki.Reader, "ann"), pki.Known(pki.Admin, "eve"), pki.Known(pki.Owner, "root")} {
		if d, _, err := allowed(who, l, 0, false); d != 0 || err != nil {
			t.Errorf("%s: %s, %v", who, d, err)
		}
	}
	if _, _, err := allowed(bob, l, 0, false); pageapi.CodeOf(err) != pageapi.Denied {
		t.Errorf("another reader ends it: %v", err)
	}
	if d, moment, err := allowed(bob, l, time.Second, true); d != time.Minute || moment || err != nil {
		t.Errorf("another reader's renewal makes it keep less: %s, %v, %v", d, moment, err)
	}
}

func TestLeaseWarning(t *testing.T) {
	now, resp := time.Now(), &pb.StatusResponse{Follow: &pb.FollowStatus{}}
	const week = 7 * 24 * 3600
	addLeases(resp, &fsm.State{Leases: []fsm.Lease{
		{Number: 1, Seconds: week, ExpiresUS: now.Add(25 * time.Hour).UnixMicro()},
		{Number: 2, Seconds: week, ExpiresUS: now.Add(23 * time.Hour).UnixMicro()},
		{Number: 3, Seconds: 60, ExpiresUS: now.Add(50 * time.Second).UnixMicro()},
		{Number: 4, Seconds: week},
	}}, now)
	if w := resp.Follow.Warnings; len(resp.Leases) != 4 || len(w) != 1 || !strings.Contains(w[0], "lease 2") {
		t.Errorf("%v", resp)
	}
}
