package command

import "time"

// Copy is the last completed update of a copy of the object store.
type Copy struct {
	Location string        // its URL, without options other than the endpoint
	Began    int64         // µs since 1970; the copy has all that the object store had then
	MaxAge   time.Duration // after which it is stale
	Bytes    uint64
	Damaged  int64 `json:",omitempty"` // when a later update first found damage, or 0; Began is 0 if none has completed
}

// RecordCopy records a Copy, or forgets the one at its Location. It requires fsm.BackupFormat.
// If Damaged is set, the record of the last completed update stays.
type RecordCopy struct {
	Copy
	Forget bool `json:",omitempty"`
}

func (*RecordCopy) kind() Kind { return kindRecordCopy }
