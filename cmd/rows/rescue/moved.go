package rescue

import (
	"everpage/cmd/rows/schema/largeobject"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/schema/replication"
)

// The former names of what has moved to cmd/rows/schema.
type (
	Recovery              = objectplan.Recovery
	Schedule              = objectplan.Schedule
	Loss                  = objectplan.Loss
	LargeObjectStatements = largeobject.Statements
)

// Former names.
const (
	Failures = objectplan.Failures
	Unmute   = replication.Unmute
)

// Former names.
var (
	NewDumper        = pgdump.NewDumper
	InvalidIndexes   = objectplan.InvalidIndexes
	Recover          = objectplan.Recover
	RecoverAccess    = objectplan.RecoverAccess
	Mute             = replication.Mute
	UnpublishedNote  = replication.UnpublishedNote
	CopyToSubscriber = replication.CopyToSubscriber
	DumpLargeObjects = largeobject.Dump
)
