package recovery

import (
	"testing"

	"everpage/backup"
	"everpage/chunk"
)

// What a store gives back: branches with a whole backup, and those that can be made anew out of their parents.
func TestRecoverLines(t *testing.T) {
	root := &backup.Root{Main: 3, Lines: []backup.BranchRecord{{Branch: 1, Timeline: 1}, {Branch: 2, Parent: 1, Fork: 50, Timeline: 2}, {Branch: 3, Parent: 2, Fork: 90, Timeline: 3}}}
	old := &backup.Root{}
	old.History.Timeline = 1
	for _, c := range []struct {
		what  string
		root  *backup.Root
		whole []uint32
		lines int
		main  uint32
	}{
		{"all are whole", root, []uint32{1, 2, 3}, 3, 3},
		{"the newest was not uploaded yet", root, []uint32{1, 2}, 3, 3},
		{"only the oldest was", root, []uint32{1}, 3, 3},
		{"a root of an older release", old, []uint32{1}, 1, 1},
		{"nothing is whole", root, nil, 0, 0},
	} {
		resume := map[uint32]chunk.Progress{}
		for _, b := range c.whole {
			resume[b] = chunk.Progress{Start: 10}
		}
		lines, main, err := recoverLines(c.root, resume)
		if (err != nil) != (c.lines == 0) || len(lines) != c.lines || main != c.main {
			t.Errorf("%s: %+v, main %d, error %v", c.what, lines, main, err)
		}
	}
	// A new import behind a hole which is not in the store yet: the old one is what there is.
	second := &backup.Root{Main: 2, Lines: []backup.BranchRecord{{Branch: 1, Timeline: 1}, {Branch: 2, Timeline: 2, Start: 70}}}
	if lines, main, err := recoverLines(second, map[uint32]chunk.Progress{1: {}}); err != nil || len(lines) != 1 || main != 1 {
		t.Errorf("an import that is not uploaded: %+v, main %d, error %v", lines, main, err)
	}
}

// A root names no main once main's history was deleted. The histories that remain must still come back.
func TestRecoverLinesWithoutMain(t *testing.T) {
	root := &backup.Root{Lines: []backup.BranchRecord{{Branch: 1}, {Branch: 2, Parent: 1}}}
	lines, main, err := recoverLines(root, map[uint32]chunk.Progress{1: {}})
	if err != nil || len(lines) != 2 || main != 2 {
		t.Errorf("branches %+v, main %d: %v", lines, main, err)
	}
}
