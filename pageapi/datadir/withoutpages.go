package datadir

// WithoutPages splits a tree into the files of its relations and SLRUs, and a tree with everything else, which Write
// accepts. That includes all directories and pg_control, so the caller must supply each file before a server needs it.
func (t *Tree) WithoutPages() (rest *Tree, files []*Entry) {
	for _, e := range t.Entries() {
		if e.hasPages() {
			files = append(files, e)
		}
	}
	return t.only(func(e *Entry) bool { return !e.hasPages() }), files
}

func (e *Entry) hasPages() bool {
	_, pages := e.content.(*pageFile)
	return pages
}
