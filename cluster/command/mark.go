package command

// SetStoreMark records which object store is the cluster's, by the name of an object in it. It requires
// fsm.BackupFormat.
type SetStoreMark struct {
	Old string // must be the recorded mark
	New string // empty if the cluster gives up its object store
}

func (*SetStoreMark) kind() Kind { return kindSetStoreMark }
