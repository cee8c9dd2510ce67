package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"
)

// SetLimit durably changes the limit of an overlay that evicts, and which another process may have open. With 0, its
// mount ends eviction and fetches all pages. uid is the overlay's owner.
func SetLimit(dir string, uid int, limit int64) error {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return err
	}
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	base, err := readBase(d, origin)
	if err != nil {
		return err
	}
	if origin.Limit == 0 || base.Final {
		return ErrNoEviction
	}
	if err := makeRoom(d); err != nil {
		return err
	}
	return replaceFile(d, limitFile, strconv.AppendInt(nil, limit, 10))
}

// ReadLimit is [Dir.Limit] for an overlay that another process may have open.
func ReadLimit(dir string) (int64, error) {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return 0, err
	}
	d, err := openDisk(dir)
	if err != nil {
		return 0, err
	}
	defer d.close()
	base, err := readBase(d, origin)
	if err != nil {
		return 0, err
	}
	return readLimit(d, origin, base)
}

// Limit returns the disk space that the overlay should stay within now. It is 0 if all pages are to be fetched.
func (d *Dir) Limit() (int64, error) { return readLimit(d.disk, d.origin, d.Base()) }

func readLimit(d disk, origin Origin, base Base) (int64, error) {
	if origin.Limit == 0 || base.Final {
		return 0, nil
	}
	content, err := readFile(d, limitFile)
	if errors.Is(err, fs.ErrNotExist) {
		return origin.Limit, nil
	}
	if err != nil {
		return 0, err
	}
	limit, err := strconv.ParseUint(string(content), 10, 63)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", limitFile, err)
	}
	return int64(limit), nil
}
