package restore

import (
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Result is a finished restore.
type Result struct {
	Dir       string   `json:"dir"`
	LSN       pg.LSN   `json:"lsn"`
	Note      string   `json:"note,omitempty"`
	Warning   string   `json:"warning,omitempty"`
	Last      *Ending  `json:"last_transaction,omitempty"`
	Timeline  uint32   `json:"timeline"`
	Major     pg.Major `json:"major"`
	Files     int      `json:"files"`
	Bytes     int64    `json:"bytes"`
	Seconds   float64  `json:"seconds"`
	Missing   []string `json:"missing"`
	Notes     []string `json:"notes"`
	Mounted   bool     `json:"mounted,omitempty"`
	StartWith string   `json:"start_with"`

	Steps []Step `json:"steps"`
	Kept  string `json:"kept,omitempty"` // where --replace has moved the former files

	SortOrder *SortWarning     `json:"sort_order,omitempty"`
	Damaged   []string         `json:"damaged,omitempty"` // relations of a mount
	Salvage   *datadir.Salvage `json:"salvage,omitempty"`

	ConfigurationWarnings []string `json:"configuration_warnings,omitempty"`

	TakeOver *TakenOver `json:"take_over,omitempty"`

	Unprinted []string `json:"-"` // the Notes that only JSON has, because Steps repeat them or they call for no action
}

// Ending is the last transaction that the restored server knows the end of.
type Ending struct {
	Kind string `json:"kind"`
	XID  uint32 `json:"xid"`
	End  pg.LSN `json:"end_lsn"`
	Time string `json:"time"`
}
