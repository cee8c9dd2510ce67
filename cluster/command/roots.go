package command

// RootStamp identifies a root in the object store by who wrote it.
type RootStamp struct {
	Cluster string // ID
	Writer  string // random; chosen whenever a node starts to run the source
	Serial  uint64 // increases with each root of the writer
}

// RecordRoots records that the source's state includes all that some roots say. A leader proposes it before it writes a
// root, so a root that the state does not know comes from a newer state. It requires fsm.OperationsFormat.
type RecordRoots struct {
	Stamps []RootStamp // oldest first
}

func (*RecordRoots) kind() Kind { return kindRecordRoots }
