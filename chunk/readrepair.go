package chunk

import (
	"context"
	"errors"

	"everpage/wal/pg"
)

// readRepair retries a read that failed with a *CorruptError, and passes any other result through. It first takes the
// whole chain from the LayerSource. If that fails, for example because the source lags, it takes only the versions from
// the corrupt one down. If neither works, the result includes the original error.
//
// It marks the shard as corrupt but changes no stored data, and cannot bypass corrupt metadata. It holds no lock.
func (s *Store) readRepair(ctx context.Context, b *branchState, key pg.PageKey, at pg.LSN, dst pg.Page, version pg.LSN, err error) (pg.LSN, error) {
	var corrupt *CorruptError
	if !errors.As(err, &corrupt) {
		return version, err
	}
	s.markCorrupt(corrupt)
	errs := []error{err}
	limits := []pg.LSN{^pg.LSN(0)}
	if corrupt.LSN < at {
		limits = append(limits, corrupt.LSN)
	}
	for _, limit := range limits {
		r, v, err := s.view(ctx, b)
		if err != nil {
			return 0, err
		}
		if v.src == nil {
			r.release()
			break
		}
		v.distrust = limit
		if err = s.checkRetained(b, at); err == nil {
			err = r.page(v, b, key, at, dst)
		}
		version := r.version
		r.release()
		if err == nil {
			s.repaired.Add(1)
			return version, nil
		}
		var damage *DamagedError
		if errors.Is(err, ErrNotFound) || errors.As(err, &damage) || errors.Is(err, ErrBelowHorizon) {
			return 0, err // a definitive result
		}
		errs = append(errs, err)
	}
	return 0, errors.Join(errs...)
}
