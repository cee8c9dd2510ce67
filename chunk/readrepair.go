package chunk

import (
	"context"
	"errors"

	"everpage/wal/pg"
)

// readRepair retries a read that failed with a *CorruptError, and passes any other result through. It first takes the
// whole chain from the LayerSource. If that fails, for example because the source lags, it takes only the versions from
// the corrupt one down. Last, it reads the local versions again. If nothing works, the result includes the original
// error, and has the Finding of all attempts.
//
// It marks the shard as corrupt but changes no stored data, and cannot bypass corrupt metadata. It holds no lock.
func (s *Store) readRepair(ctx context.Context, b *branchState, key pg.PageKey, at pg.LSN, dst pg.Page, version pg.LSN, err error) (pg.LSN, error) {
	var corrupt *CorruptError
	if !errors.As(err, &corrupt) {
		return version, err
	}
	s.markCorrupt(corrupt)
	local := err
	var errs []error
	limits := []pg.LSN{^pg.LSN(0)}
	if corrupt.LSN < at {
		limits = append(limits, corrupt.LSN)
	}
	if box := s.source.Load(); box == nil || box.LayerSource == nil {
		limits = nil
	}
	for _, limit := range limits {
		version, err := s.readDistrusting(ctx, b, key, at, dst, limit)
		if err == nil {
			s.repaired.Add(1)
			return version, nil
		}
		var damage *DamagedError
		if errors.Is(err, ErrNotFound) || errors.As(err, &damage) || errors.Is(err, ErrBelowHorizon) || errors.Is(err, ErrClosed) {
			return 0, err // a definitive result
		}
		errs = append(errs, localFinding(err))
	}
	// A scan may have stepped through a corrupt block of other pages, and one failure proves nothing.
	version, err = s.readDistrusting(ctx, b, key, at, dst, 0)
	if err == nil {
		return version, nil
	}
	local = WithFinding(local, FindingOf(localFinding(err)))
	return 0, JoinCopies(append([]error{local}, errs...)...)
}

// localFinding attaches CorruptCopy to the error of a repeated read, if a local version has failed its checksum again.
func localFinding(err error) error {
	if corrupt, ok := errors.AsType[*CorruptError](err); ok && corrupt.failsChecksum() {
		return WithFinding(err, CorruptCopy)
	}
	return err
}

// readDistrusting reads a page without the local versions at or below limit, and returns the LSN of its version.
func (s *Store) readDistrusting(ctx context.Context, b *branchState, key pg.PageKey, at pg.LSN, dst pg.Page, limit pg.LSN) (pg.LSN, error) {
	r, v, err := s.view(ctx, b)
	if err != nil {
		return 0, err
	}
	defer r.release()
	if err := s.checkRetained(b, at); err != nil {
		return 0, err
	}
	v.distrust = limit
	r.readAsOf(key.RelFork, at)
	err = r.page(v, b, key, at, dst)
	return r.version, err
}
