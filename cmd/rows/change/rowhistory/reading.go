package rowhistory

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	"everpage/cmd/rows/change/rowchange"
)

// ReadWritten is Read for a key that may have two readings, which takes the place of req.Key. The rows decide:
//
//   - A row had the verbatim key. That is the answer, with a note if another row had the printed one.
//   - None had it, or the columns' types have no such values. The printed key counts, so an answer without versions
//     holds for both readings. If that key is incomplete, the result is an error.
func ReadWritten(ctx context.Context, src *rowchange.Source, req Request, key WrittenKey) (*History, error) {
	req.Key = key.verbatim
	verbatim, err := Read(ctx, src, req)
	_, invalid := errors.AsType[invalidValue](err)
	if key.hasOneReading() || (err != nil && !invalid) {
		return verbatim, err
	}
	found := err == nil && len(verbatim.Versions) > 0
	if key.notPrinted != nil {
		if found {
			return verbatim, nil
		}
		return nil, fmt.Errorf("%w: %w", ErrKey, key.notPrinted)
	}

	req.Key = key.printed
	printed, err := Read(ctx, src, req)
	if !found {
		return printed, err
	}
	if err != nil && !errors.Is(err, ErrKey) {
		return nil, err
	}
	if err == nil && len(printed.Versions) > 0 && !reflect.DeepEqual(printed.Versions, verbatim.Versions) {
		verbatim.Notes = append(verbatim.Notes, fmt.Sprintf(
			"another row had the key %s; to see it, write each value without quotes, escapes or a comma", formatKey(printed.Key)))
	}
	return verbatim, nil
}
