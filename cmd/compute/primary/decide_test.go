package primary

import (
	"errors"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestDecide(t *testing.T) {
	const empty, managed = pb.PrimaryView_PHASE_EMPTY, pb.PrimaryView_PHASE_MANAGED
	other := &pb.PrimaryCopy{Name: "db1"}
	unfit := Own{Problem: errors.New("no FUSE")}
	for _, c := range []struct {
		name   string
		nodes  *pb.PrimaryView
		own    Own
		action Action
		reason string
	}{
		{"a new database", &pb.PrimaryView{Phase: empty}, Own{MayCreate: true}, Create, ""},
		{"no --create", &pb.PrimaryView{Phase: empty}, Own{}, Wait, "--create"},
		{"a wrong source", &pb.PrimaryView{Phase: empty}, Own{MayCreate: true, HasHeldDatabase: true}, Refuse, "has held one"},
		{"no object store", &pb.PrimaryView{Phase: empty, Refusal: "no store"}, Own{MayCreate: true}, Wait, "no store"},
		{"another agent creates it", &pb.PrimaryView{Phase: empty, Holder: other}, Own{MayCreate: true}, Wait, "db1"},
		{"a holder", &pb.PrimaryView{Phase: managed, Holder: other, Resumable: "d"}, Own{}, Wait, "db1"},
		{"a clean shutdown", &pb.PrimaryView{Phase: managed, Resumable: "d", Refusal: "risk"}, unfit, Resume, ""},
		{"a free lock", &pb.PrimaryView{Phase: managed}, Own{MayCreate: true, HasHeldDatabase: true}, TakeOver, ""},
		{"a risk", &pb.PrimaryView{Phase: managed, Refusal: "risk"}, Own{}, Wait, "risk"},
		{"an unfit machine", &pb.PrimaryView{Phase: managed}, unfit, Wait, "no FUSE"},
		{"another server", &pb.PrimaryView{Phase: pb.PrimaryView_PHASE_FOREIGN, Resumable: "d"}, Own{MayCreate: true}, Wait, "history hand-over"},
		{"that was handed over", &pb.PrimaryView{Phase: pb.PrimaryView_PHASE_HANDED_OVER}, Own{MayCreate: true}, TakeOver, ""},
	} {
		c.nodes.AcceptsWal = true
		if got := Decide(c.nodes, c.own); got.Action != c.action || !strings.Contains(got.Reason, c.reason) {
			t.Errorf("%s: got %+v, want action %d and %q", c.name, got, c.action, c.reason)
		}
	}
}

func TestAgentWaitsForNodesThatTakeNoWAL(t *testing.T) {
	if got := Decide(&pb.PrimaryView{Phase: pb.PrimaryView_PHASE_MANAGED}, Own{}); got.Action != Wait || !strings.Contains(got.Reason, "upgrade") {
		t.Errorf("got %+v", got)
	}
}
