package fromstore

import (
	"time"

	"everpage/cmd/internal/values"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Task describes a restore, so that the node fetches what that needs, and no more. The zero value suits any command.
type Task struct {
	Destination string
	Jobs        int
	Target      target.Spec
	Now         time.Time // from which a relative time counts
	// AvoidsDamage has the task repeated if the WAL can replace a corrupt layer. It must call Backup.CheckPlan.
	AvoidsDamage bool
}

// target returns the target as far as it is known without a node, or else the latest state. The command reports an
// invalid one when it resolves it.
func (t Task) target() pageapi.Target {
	parsed, err := t.Target.Parse()
	if err != nil {
		return pageapi.Target{}
	}
	if parsed.Time == nil {
		return parsed
	}
	written, err := values.ParseTime(t.Target.Time)
	if err != nil || written.IsNow() {
		return pageapi.Target{}
	}
	needsPrimary := false
	reading, err := written.Resolve(values.Context{Now: t.Now, Zone: values.CallerZone, PrimaryZones: func() []*time.Location {
		needsPrimary = true
		return nil
	}})
	if err != nil || needsPrimary {
		return pageapi.Target{}
	}
	*parsed.Time = pg.TimestampOf(reading.At)
	return parsed
}
