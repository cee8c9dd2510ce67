package cluster_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"everpage/cluster/command"
)

// countingSecrets counts decryptions, which fail while the version is 0.
type countingSecrets struct{ version, unsealed atomic.Uint64 }

func (s *countingSecrets) Version() uint64                { return s.version.Load() }
func (*countingSecrets) Digest() string                   { return "" }
func (*countingSecrets) Gossip() [][]byte                 { return nil }
func (*countingSecrets) Seal(text string) (string, error) { return "sealed:" + text, nil }

func (s *countingSecrets) Unseal(text string) (string, error) {
	if s.unsealed.Add(1); s.Version() == 0 {
		return "", errors.New("no key")
	}
	return strings.TrimPrefix(text, "sealed:"), nil
}

func TestSlotRecordsAreDecryptedOncePerChange(t *testing.T) {
	w, secrets := newWire(), &countingSecrets{}
	cfg := config(t, w, "n1")
	cfg.Secrets = secrets
	n := start(t, w, cfg)
	server := command.SlotServer{Source: "default", Address: "db:5432", SystemIdentifier: 1, Timeline: 1}
	record := func(conninfo string) {
		t.Helper()
		r := command.ServerSlots{SlotServer: server, Conninfo: conninfo, Slots: []string{"everpage_main_n1"}}
		n.propose(t, &command.RecordSlots{ServerSlots: r})
	}
	expect := func(want string) {
		t.Helper()
		for range 100 {
			if got := n.SlotRecords().Find(server).Conninfo; got != want {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
	}
	record("sealed:old")
	expect("sealed:old")
	secrets.version.Store(1)
	expect("old")
	record("sealed:new")
	expect("new")
	s := n.State()
	if got := s.Slots.Find(server).Conninfo; got != "sealed:new" {
		t.Errorf("the replicated state has %q", got)
	}
	if got := secrets.unsealed.Load(); got > s.Index+1 {
		t.Errorf("%d decryptions for %d log entries and one new key", got, s.Index)
	}
}
