package overlay

import (
	"errors"
	"syscall"
	"testing"

	"everpage/deploy/test/randtest"
)

// checkEvictionFails expects an error from both an eviction and a move of the base.
func (m *model) checkEvictionFails(want error) {
	m.Helper()
	sizes := m.nodes.sizes(modelLSN)
	if _, err := m.dir.Evict(m.Context(), sizes, 1); !errors.Is(err, want) {
		m.Errorf("an eviction: %v, want %v", err, want)
	}
	if err := m.dir.Advance(m.Context(), Move{To: m.dir.Base(), Sizes: sizes}); !errors.Is(err, want) {
		m.Errorf("a move: %v, want %v", err, want)
	}
}

func TestEndOfEvictionSurvivesACrash(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	m.must(m.dir.StopEvicting())
	m.crashDuring(func() {})
	m.checkEvictionFails(ErrNoEviction)
}

// failingDirSync is a disk on which a rename takes effect, but may not be durable.
type failingDirSync struct{ disk }

func (failingDirSync) syncDir(string) error { return syscall.EIO }

func TestNothingIsEvictedWhileTheBaseIsUncertain(t *testing.T) {
	m := newEvictingModel(t, randtest.New(t), false)
	working := m.dir.disk
	m.dir.disk = failingDirSync{working}
	if err := m.dir.storeBase(Base{LSN: modelLSN + 1}); err == nil {
		t.Fatal("the base was stored")
	}
	m.dir.disk = working
	m.checkEvictionFails(syscall.EIO)
}
