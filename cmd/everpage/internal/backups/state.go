package backups

import (
	"errors"
	"time"

	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// State is what the object store holds of one source.
type State struct {
	Store         string             `json:"store"`
	Retention     string             `json:"retention,omitempty"`
	Lag           uint64             `json:"lag_bytes"`
	LagSeconds    float64            `json:"lag_seconds"`
	LocalBytes    uint64             `json:"local_bytes"`
	Bytes         uint64             `json:"bytes"` // of layers in the store
	LastUpload    string             `json:"last_upload,omitempty"`
	Error         string             `json:"error,omitempty"`
	Warning       string             `json:"warning,omitempty"` // of Upload
	Archive       *archiveView       `json:"archive,omitempty"`
	Branches      []branchBackupView `json:"branches"`
	ToRestore     uint32             `json:"shards_to_restore"`
	RestoreError  string             `json:"restore_error,omitempty"`
	Requests      map[string]uint64  `json:"requests"`
	UploadedByte  uint64             `json:"uploaded_bytes"`
	DownloadBytes uint64             `json:"downloaded_bytes"`
	Copies        []Copy             `json:"copies,omitempty"`
}

type archiveView struct {
	Begin pg.LSN   `json:"begin_lsn"`
	End   pg.LSN   `json:"end_lsn"`
	Lag   uint64   `json:"lag_bytes"`
	LagS  float64  `json:"lag_seconds"`
	Gaps  []string `json:"gaps"`
	Error string   `json:"error,omitempty"`
}

type branchBackupView struct {
	Branch uint32 `json:"branch"`
	Oldest pg.LSN `json:"oldest_lsn"`
	Newest pg.LSN `json:"newest_lsn"`
	Shards uint32 `json:"shards"`
	Layers uint64 `json:"layers"`
	Bytes  uint64 `json:"bytes"`
}

// StateOf converts a node's response.
func StateOf(r *pb.BackupsResponse) *State {
	u := r.GetUsage()
	v := &State{
		Store: r.Store, Retention: r.Retention, Lag: r.LagBytes, LagSeconds: r.LagSeconds, LocalBytes: r.LocalBytes,
		Bytes: r.ObjectBytes, Error: r.Error, Branches: []branchBackupView{}, ToRestore: r.ShardsToRestore, RestoreError: r.RestoreError,
		Requests:     map[string]uint64{"put": u.GetPuts(), "get": u.GetGets(), "stat": u.GetStats(), "delete": u.GetDeletes(), "list": u.GetLists(), "failed": u.GetFailures()},
		UploadedByte: u.GetUploadedBytes(), DownloadBytes: u.GetDownloadedBytes(),
	}
	for _, c := range r.Copies {
		v.Copies = append(v.Copies, copyOf(c))
	}
	if r.LastUploadUs != 0 {
		v.LastUpload = values.Time(pg.TimestampOf(time.UnixMicro(r.LastUploadUs)))
	}
	if a := r.Archive; a != nil {
		v.Archive = &archiveView{
			Begin: pg.LSN(a.BeginLsn), End: pg.LSN(a.EndLsn), Lag: a.LagBytes, LagS: a.LagSeconds,
			Gaps: append([]string{}, a.Gaps...), Error: a.Error,
		}
	}
	for _, b := range r.Branches {
		v.Branches = append(v.Branches, branchBackupView{
			Branch: b.Branch, Oldest: pg.LSN(b.OldestLsn), Newest: pg.LSN(b.NewestLsn), Shards: b.Shards, Layers: b.Layers, Bytes: b.Bytes,
		})
	}
	return v
}

// Err returns the first of the errors that the node has reported, or nil.
func (s *State) Err() error {
	switch {
	case s.Error != "":
		return errors.New("the backup is failing: " + s.Error)
	case s.Archive != nil && s.Archive.Error != "":
		return errors.New("WAL is not being archived: " + s.Archive.Error)
	case s.ToRestore > 0 && s.RestoreError != "":
		return errors.New("the node cannot fetch its shards from the object store: " + s.RestoreError)
	}
	return nil
}
