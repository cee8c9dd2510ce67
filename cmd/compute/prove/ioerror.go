package prove

import (
	"regexp"
	"strconv"

	"everpage/wal/pg"
)

// readFailed matches what PostgreSQL says when a relation's file gives EIO. From version 17 on it names a range of blocks.
var readFailed = regexp.MustCompile(`could not read blocks? (\d+)(?:\.\.(\d+))? in file "([^"]+)": Input/output error`)

// UnreadBlocks returns the blocks that a failure names, if it is an I/O error. A mount gives that error both for a damaged
// page and while no node answers; only the page server can tell which it was.
func UnreadBlocks(failure string) (fork pg.RelFork, blocks []pg.BlockNumber) {
	m := readFailed.FindStringSubmatch(failure)
	if m == nil {
		return fork, nil
	}
	file, err := pg.Classify(m[3])
	if err != nil || file.Kind != pg.FileRelation {
		return fork, nil
	}
	const longestRead = 128 // io_max_combine_limit
	first, _ := strconv.ParseUint(m[1], 10, 32)
	last, _ := strconv.ParseUint(m[2], 10, 32)
	for b := first; b <= min(max(first, last), first+longestRead); b++ {
		blocks = append(blocks, pg.BlockNumber(b))
	}
	return file.Rel, blocks
}
