package overlay

// mismatches records the pages that differ from the nodes'.
type mismatches struct{}

func (d *Dir) loadMismatches() error { return nil }

// Mismatch describes the pages that eviction has found to differ from the nodes'. It is empty if there are none.
func (d *Dir) Mismatch() string { return "" }
