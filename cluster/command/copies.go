package command

import "time"

// Copy is the last completed update of a copy of the object store.
type Copy struct {
	Location string        // its URL, without options other than the endpoint
	Began    int64         // µs since 1970; the copy has all that the object store had then
	MaxAge   time.Duration // after which it is stale
	Bytes    uint64
	Damaged  int64 `json:",omitempty"` // when a later update first found damage, or 0; Began is 0 if none has completed

	Review *CopyReview `json:",omitempty"` // nil if no problem is known; requires fsm.TakeOverFormat
}

// CopyReview is what an update has found out about the copy's bucket. It is never modified.
type CopyReview struct{ Problems []CopyProblem }

// CopyProblem is something that a bucket lacks, or a setting that endangers the copy.
type CopyProblem struct {
	What    string
	Remedy  string
	Warning bool `json:",omitempty"`
}

// RecordCopy records a Copy, or forgets the one at its Location. It requires fsm.BackupFormat.
// If Damaged is set, the record of the last completed update stays.
type RecordCopy struct {
	Copy
	Forget bool `json:",omitempty"`
}

func (*RecordCopy) kind() Kind { return kindRecordCopy }
