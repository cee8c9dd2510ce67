package datadir

import (
	"sync"

	"everpage/wal/pg"
)

// AddFreeSpaceMap adds the file of a free space map to a whole tree that is not being written yet. The relation must be
// in Forks, and have no map.
func (t *Tree) AddFreeSpaceMap(rel pg.RelFileLocator, content []byte) {
	path := t.Major.RelationPath(pg.RelFork{RelFileLocator: rel, Fork: pg.FSMFork}, 0)
	size := int64(len(content))
	t.entries = append(t.entries, &Entry{Path: path, Mode: fileMode, Size: size, content: static(content)})
	t.Bytes += size
	t.Files++
	t.all = sync.OnceValue(t.list)
}
