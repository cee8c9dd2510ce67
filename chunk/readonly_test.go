package chunk

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"everpage/chunk/format"
	"everpage/deploy/test/randtest"
)

// refuseGrowth wraps a file system in one that creates and writes no file while full is set, whatever is deleted.
func refuseGrowth(fs vfs.FS, full *atomic.Bool) vfs.FS {
	return errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if full.Load() && (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpFileWrite) {
			return &os.PathError{Op: "write", Path: op.Path, Err: syscall.ENOSPC}
		}
		return nil
	}))
}

func TestOpenOnAFullDisk(t *testing.T) {
	x := newWorld(t, rand.New(rand.NewPCG(randtest.Seed(t), 3)))
	x.advance(100)
	var full atomic.Bool
	x.wrap = func(fs vfs.FS) vfs.FS { return refuseGrowth(fs, &full) }
	x.reopen()
	durable := x.high

	full.Store(true)
	x.reopen()
	if !x.s.ReadOnly() || !errors.Is(x.s.Stats().WriteErr, syscall.ENOSPC) {
		t.Fatalf("read-only: %v; write error: %v", x.s.ReadOnly(), x.s.Stats().WriteErr)
	}
	x.compareAt(x.high)
	x.step()
	x.commit()
	x.compareAt(x.high)
	if err := x.s.Flush(); !errors.Is(err, ErrFull) {
		t.Errorf("flush: %v", err)
	}
	x.w.Close()
	if err := x.s.DropBranch(testBranch); !errors.Is(err, ErrFull) {
		t.Errorf("drop: %v", err)
	}
	x.compareAt(x.high)
	if p, _ := x.s.Durable(testBranch); p.Readable != durable {
		t.Errorf("durable up to %s, want %s", p.Readable, durable)
	}

	full.Store(false)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := x.s.AwaitRoom(ctx); err != nil {
		t.Fatal(err)
	}
	if err := x.s.Close(); !errors.Is(err, ErrFull) {
		t.Fatalf("close: %v", err)
	}
	x.w = nil
	x.open()
	x.advance(50)
	x.reopen()
	x.compareAt(x.high)
	x.close()
}

// Small files can still be written, but Pebble's next manifest might not fit.
func TestOpenWithoutRoomForTheManifest(t *testing.T) {
	disk := &smallDisk{FS: vfs.NewMem()}
	opt := testOptions(disk)
	opt.ReserveBytes = 3 << 20
	for _, step := range []struct {
		what     string
		free     uint64
		readOnly bool
	}{
		{"a new store", 8 << 20, false},
		{"without a reserve", openingMargin, true},
		{"with room for a reserve", 1 << 30, false},
		{"with only the reserve", 0, false},
	} {
		disk.free.Store(step.free)
		s, err := Open(opt)
		if err != nil {
			t.Fatalf("%s: %v", step.what, err)
		}
		if s.ReadOnly() != step.readOnly {
			t.Errorf("%s: read-only is %v", step.what, s.ReadOnly())
		}
		if err := s.Close(); err != nil {
			t.Fatalf("%s: %v", step.what, err)
		}
	}
}

// The remains of a lineage cannot be deleted on a full disk, and must not become part of a new one.
func TestOrphanOnAFullDisk(t *testing.T) {
	var full atomic.Bool
	opt := testOptions(refuseGrowth(vfs.NewMem(), &full))
	s := mustOpen(t, opt)
	key, _ := branchRange(format.ClassPage, testBranch)
	if err := database(s).Set(key.AppendKey(nil, 8), []byte("left over"), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(database(s).Flush(), s.Close()); err != nil {
		t.Fatal(err)
	}

	full.Store(true)
	s = mustOpen(t, opt)
	defer s.Close()
	if _, err := s.Writer(testBranch); !errors.Is(err, ErrBusy) {
		t.Errorf("got %v, want ErrBusy", err)
	}
}
