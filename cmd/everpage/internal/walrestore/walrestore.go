// Package walrestore hands WAL files to a PostgreSQL server as its restore_command.
//
// PostgreSQL assumes that an archive holds finished segments only: it prefers the archive to pg_wal, and replaces its
// own file by the restored one (KeepFileRestoredFromArchive). The nodes also have unfinished segments, and may be behind
// the server, so each file is compared with the server's own first.
package walrestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"everpage/pageapi"
	"everpage/wal"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

// ErrMissing marks an error after which a server may go on as if the archive did not have the file.
var ErrMissing = errors.New("no such file")

type missingError struct{ error }

func (e missingError) Unwrap() []error { return []error{e.error, ErrMissing} }

// Request is one call of the command.
type Request struct {
	Caller Caller
	Name   string // %f
	Path   string // %p
	// Wait is for how long a recovery retries while nodes are unreachable.
	Wait time.Duration
	// Fetch returns the file as pageapi.Client.FetchWAL does.
	Fetch func(context.Context) (pageapi.WALContent, error)
	Warn  func(error)
}

// Run writes the file to its path, or returns why it has not.
func (r Request) Run(ctx context.Context) error {
	err := r.Caller.checkFallback(r.Name)
	if err == nil {
		if err = r.restore(ctx); err == nil {
			return nil
		}
		if noted := r.Caller.recordMiss(r.Name); noted != nil {
			r.Warn(noted)
		}
	}
	if r.Caller.Role == Standby {
		return missingError{err}
	}
	return err
}

func (r Request) restore(ctx context.Context) error {
	content, fetchErr := r.fetch(ctx)
	fetched := content.Data
	// A standby looks for a newer timeline only when it runs out of WAL, so it must run out at the fork.
	if content.Abandoned > 0 && r.Caller.Role == Standby && !r.Caller.pinsTimeline(ctx) {
		if content.Abandoned >= len(fetched) {
			return fmt.Errorf("%s is past the point where the primary's timeline forked: restart this standby if it has not yet replayed past the fork, "+
				"otherwise recreate it; to stay on the old timeline, set recovery_target_timeline or --branch", r.Name)
		}
		clear(fetched[len(fetched)-content.Abandoned:])
	}
	// It could not follow a successor that lacks some of its WAL.
	if content.Unconfirmed > 0 && r.Caller.Role == Standby && !r.Caller.pinsTimeline(ctx) {
		if content.Unconfirmed >= len(fetched) {
			return fmt.Errorf("a majority of the nodes has not confirmed %s yet; to replay it anyway, set recovery_target_timeline or --branch", r.Name)
		}
		clear(fetched[len(fetched)-content.Unconfirmed:])
	}
	own, err := os.ReadFile(r.ownPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	switch {
	case fetchErr == nil:
	case fetched != nil && r.Caller.Role == Standby:
		r.Warn(fetchErr)
	case pageapi.CodeOf(fetchErr) == pageapi.NotFound:
		return missingError{fetchErr}
	case r.Caller.Role == Recovery && wal.MeasureSegment(r.Name, own).Finished: // as from its base backup
		return missingError{fmt.Errorf("%s is read from pg_wal: %w", r.Name, fetchErr)}
	default:
		return fmt.Errorf("could not fetch %s: %w", r.Name, fetchErr)
	}
	if _, err := wal.ParseHistoryName(r.Name); err == nil {
		return r.history(fetched, own)
	}
	return r.segment(fetched, own)
}

// attemptTimeout is the least time that one attempt gets: a short Wait must not cut off a slow transfer.
const attemptTimeout = time.Minute

// fetch retries while nodes are unreachable. A standby does not wait: it may be in the middle of a promotion.
func (r Request) fetch(ctx context.Context) (pageapi.WALContent, error) {
	deadline := time.Now().Add(r.Wait)
	for {
		attempt, cancel := context.WithTimeout(ctx, max(r.Wait, attemptTimeout))
		content, err := r.Fetch(attempt)
		cancel()
		if pageapi.CodeOf(err) != pageapi.Unavailable || r.Caller.Role == Standby || !time.Now().Before(deadline) || retry.Sleep(ctx, time.Second) != nil {
			return content, err
		}
	}
}

// ownPath is the file that the fetched one will replace.
func (r Request) ownPath() string {
	if r.Caller.Role != Person {
		return filepath.Join(r.Caller.wal, filepath.Base(r.Name))
	}
	if filepath.Base(r.Path) == segmentTarget {
		return filepath.Join(filepath.Dir(r.Path), filepath.Base(r.Name))
	}
	if filepath.Base(r.Path) == r.Name {
		return r.Path
	}
	return ""
}

func (r Request) conflict() error {
	return fmt.Errorf("%s differs from the cluster's file of that name and is kept: it belongs to a different history or lineage; "+
		"check --server and --branch, or recreate this server", r.ownPath())
}

// history keeps a real history file from being replaced by a placeholder, or by that of another server's timeline.
func (r Request) history(fetched, own []byte) error {
	if r.Caller.Role == Person || len(own) == 0 || wal.IsUnusedHistory(own) {
		return r.deliver(fetched)
	}
	if wal.IsUnusedHistory(fetched) {
		return r.deliver(own)
	}
	tli, _ := wal.ParseHistoryName(r.Name)
	ours, ourErr := wal.ParseHistory(tli, fetched)
	theirs, theirErr := wal.ParseHistory(tli, own)
	same := func(x, y wal.HistoryEntry) bool { return x.Timeline == y.Timeline && x.Switch == y.Switch }
	if ourErr == nil && theirErr == nil && !slices.EqualFunc(ours.Parents, theirs.Parents, same) {
		return r.conflict()
	}
	return r.deliver(fetched)
}

// segment hands over whichever of the two files holds more WAL.
func (r Request) segment(fetched, own []byte) error {
	used := len(bytes.TrimRight(fetched, "\x00"))
	common := commonPrefix(own, fetched[:used])
	if common < used && wal.MeasureSegment(r.Name, own).End > common {
		return r.conflict()
	}
	if r.Caller.Role == Standby {
		if err := r.completeParents(fetched); err != nil {
			return err
		}
	}
	hasAll := common == used && len(own) == len(fetched)
	switch {
	case wal.MeasureSegment(r.Name, fetched).Finished:
		return r.deliver(fetched)
	case r.Caller.Role != Standby || filepath.Base(r.Path) != segmentTarget:
		if hasAll {
			return r.deliver(own)
		}
		return r.deliver(fetched)
	case hasAll:
		return missingError{fmt.Errorf("%s has no WAL yet beyond what is in pg_wal", r.Name)}
	}
	// A restored segment counts as finished: with archive_mode=always the standby would archive it under its full name.
	// So the standby reads it from pg_wal, as it does with one that it has received by streaming.
	if err := extend(r.ownPath(), fetched, own, common); err != nil {
		return err
	}
	return missingError{fmt.Errorf("%s is a partial segment; the WAL received so far was written to pg_wal", r.Name)}
}

func commonPrefix(a, b []byte) (length int) {
	for length < min(len(a), len(b)) && a[length] == b[length] {
		length++
	}
	return length
}

// completeParents gives the timelines that end within a segment their own files of it, as streaming would. A standby replays
// their last records from the newest timeline's file. But at the checkpoint with which a successor begins, it reads the
// prepared transactions again from the previous timeline's, and fails for good if that lacks them (XlogReadTwoPhaseData).
func (r Request) completeParents(fetched []byte) error {
	size := wal.SegmentSize(len(fetched))
	if !size.Valid() {
		return nil
	}
	segment, err := wal.ParseSegmentName(r.Name, size)
	if err != nil {
		return err
	}
	content, err := os.ReadFile(filepath.Join(r.Caller.wal, wal.HistoryName(segment.Timeline)))
	if errors.Is(err, fs.ErrNotExist) { // as on the first timeline
		return nil
	}
	if err != nil {
		return err
	}
	history, err := wal.ParseHistory(segment.Timeline, content)
	if err != nil {
		return err
	}
	for _, parent := range history.Parents {
		fork := int(size.Offset(parent.Switch))
		if size.Number(parent.Switch) != segment.Number || fork == 0 {
			continue
		}
		name := wal.Segment{Timeline: parent.Timeline, Number: segment.Number}.Name(size)
		if err := r.completeParent(name, fetched, fork); err != nil {
			return err
		}
	}
	return nil
}

// completeParent makes a file in pg_wal have the fetched WAL before an offset, unless it has other WAL there.
func (r Request) completeParent(name string, fetched []byte, fork int) error {
	path := filepath.Join(r.Caller.wal, name)
	own, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) { // it is unfinished, so archive_mode=always must not take it
		err = r.markArchived(name)
	}
	if err != nil {
		return err
	}
	common := commonPrefix(own, fetched[:fork])
	if common == fork || wal.MeasureSegment(name, own).End > common {
		return nil
	}
	wanted := make([]byte, len(fetched))
	copy(wanted, fetched[:fork])
	return extend(path, wanted, own, common)
}

func (r Request) markArchived(name string) error {
	dir := filepath.Join(r.Caller.wal, "archive_status")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, name+".done"), nil, 0o600)
}

// extend appends to the server's own file from an offset on, in place: a cascading walsender may have it open.
func extend(path string, fetched, own []byte, from int) error {
	if len(own) != len(fetched) {
		return disk.Replace(path, fetched)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	// Without what both have at their end, which is mostly zeros.
	end := len(fetched)
	for end > from && own[end-1] == fetched[end-1] {
		end--
	}
	_, err = f.WriteAt(fetched[from:end], int64(from))
	return errors.Join(err, f.Sync(), f.Close())
}

func (r Request) deliver(content []byte) error { return disk.Replace(r.Path, content) }
