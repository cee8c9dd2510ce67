package overlay

import (
	"errors"
	"io/fs"
	"os"

	"everpage/wal/pg"
)

// Evictions counts the evicted pages of a relation's fork.
type Evictions struct {
	Pages     int
	Differing int // those that the nodes have with other bytes
}

// ReadEvictions returns what is saved of the evicted pages of an overlay in the current format. Another process may have it open.
func ReadEvictions(dir string) (map[pg.RelFork]Evictions, error) {
	d, err := openDisk(dir)
	if err != nil {
		return nil, err
	}
	defer d.close()
	for {
		numbers, err := listLogFiles(d)
		if err != nil {
			return nil, err
		}
		counts, err := countEvictions(d, numbers)
		if !errors.Is(err, fs.ErrNotExist) { // otherwise compaction has just deleted a file
			return counts, err
		}
	}
}

func countEvictions(d disk, numbers []uint32) (map[pg.RelFork]Evictions, error) {
	l := &metaLog{disk: d, files: map[uint32]*logFile{}, index: map[segment][]location{}}
	defer l.close()
	for _, number := range numbers {
		if _, err := l.indexFile(number, os.O_RDONLY); err != nil {
			return nil, err
		}
	}
	counts := map[pg.RelFork]Evictions{}
	for s := range l.index {
		if !l.has(s) {
			continue
		}
		count := counts[s.RelFork]
		if err := l.countEvictions(s, &count); err != nil {
			return nil, err
		}
		counts[s.RelFork] = count
	}
	return counts, nil
}

func (l *metaLog) countEvictions(s segment, count *Evictions) error {
	m, err := l.loadMap(s)
	if err != nil {
		return err
	}
	var g group
	for block := range m.limit {
		if block%groupPages == 0 {
			if err := l.loadGroup(s, block, &g); err != nil {
				return err
			}
		}
		if m.state[block] != pageEvicted {
			continue
		}
		count.Pages++
		if g.has(block) && len(g.list[block%groupPages].xor) > 0 {
			count.Differing++
		}
	}
	return nil
}
