package fsm

import (
	"testing"

	"everpage/cluster/command"
)

func TestALimitedCertificateKeepsOlderNodesOut(t *testing.T) {
	t.Parallel()
	const older = SourcesFormat - 1
	limited := &command.PutCertificate{Certificate: command.Certificate{Serial: "1", Name: "team", Role: "reader", Sources: "default"}}
	cluster := func(format uint32) *State {
		return &State{ID: "c", Format: older, Nodes: []Node{{ID: "a", Name: "a", Format: SourcesFormat}, {ID: "b", Name: "b", Format: format}}}
	}
	if _, _, err := cluster(older).Apply(1, limited); err == nil {
		t.Error("a limit is accepted beside an older node")
	}
	if s, _, err := cluster(SourcesFormat).Apply(1, &command.PutCertificate{}); err != nil || s.Format != older {
		t.Errorf("a certificate without a limit: %+v, %v", s, err)
	}
	s, _, err := cluster(SourcesFormat).Apply(1, limited)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.Apply(2, &command.PutNode{ID: "c", Name: "c", PageAddress: "c:1", Format: older}); err == nil || s.Format != SourcesFormat {
		t.Errorf("an older node joins at format %d: %v", s.Format, err)
	}
}
