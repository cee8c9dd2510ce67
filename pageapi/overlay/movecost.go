package overlay

import "everpage/wal/pg"

// MoveCost returns how many bytes Advance would now make local.
func (d *Dir) MoveCost(m Move) (bytes int64, err error) {
	for _, s := range d.remoteFiles() {
		err := d.withFile(s, func(f *File) error {
			return m.invalid(s, func(first, end pg.BlockNumber) error {
				for run := f.nextRun(first, end); run.n > 0; run = f.nextRun(run.end(), end) {
					if !d.atOrigin(run.state) {
						bytes += int64(run.n) * pg.BlockSize
					}
				}
				return nil
			})
		})
		if err != nil {
			return 0, err
		}
	}
	return bytes, nil
}
