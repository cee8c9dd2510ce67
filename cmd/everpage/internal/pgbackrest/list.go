package pgbackrest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	"everpage/wal"
	"everpage/wal/pg"
)

// database identifies a database system within a repository. Each stanza-upgrade adds one.
type database struct {
	ID   uint
	Repo uint `json:"repo-key"`
}

// Backup is an entry of "pgbackrest info".
type Backup struct {
	Label     string
	Database  database
	Archive   struct{ Start, Stop string } // empty for an offline backup
	LSN       struct{ Start, Stop pg.LSN }
	Timestamp struct{ Stop int64 }
	Info      struct{ Size int64 }
	System    *System `json:"-"`
}

// End returns when the backup ended.
func (b *Backup) End() time.Time { return time.Unix(b.Timestamp.Stop, 0) }

// System describes a database system across all repositories.
type System struct {
	ID         uint64
	Major      pg.Major
	Upgraded   bool   // the stanza has a later system
	ArchiveMax string // the name of the last archived segment
}

type archive struct {
	Max      string
	Database database
}

type status struct {
	Code    int
	Message string
}

// The codes of a repository's status.
const (
	statusOK         = 0
	statusNoStanza   = 1
	statusNoMetadata = 3 // the stanza's directory is empty
	statusUnreadable = 99
)

type stanzaInfo struct {
	Status  status
	Backup  []*Backup
	Archive []archive
	Repo    []struct {
		Key    uint
		Status status
	}
	DB []struct {
		database
		SystemID uint64 `json:"system-id"`
		Version  string
	}
}

// Listing is the content of a stanza.
type Listing struct {
	Backups []*Backup // the online ones, oldest first; at least one
	Repos   []uint    // those that have the stanza; nil if that is all that Stanza.Repo selects
}

// List reads the repositories. It fails if one cannot be read, since that one may have the newest WAL.
func (s Stanza) List(ctx context.Context, note func(string)) (Listing, error) {
	out, err := s.run(ctx, s.Repo, "info", "--output=json")
	if err != nil {
		return Listing{}, err
	}
	// The message for a wrong passphrase quotes the bytes that it decrypted, which are not valid in JSON.
	out = bytes.Map(func(r rune) rune { return max(r, ' ') }, out)
	var stanzas [1]stanzaInfo
	if err := json.Unmarshal(out, &stanzas); err != nil {
		return Listing{}, fmt.Errorf("could not parse the output of pgbackrest info: %w", err)
	}
	info := stanzas[0]
	var listing Listing
	for _, r := range info.Repo {
		switch r.Status.Code {
		case statusUnreadable:
			return Listing{}, unreadableError(r.Key, r.Status.Message, len(info.Repo))
		case statusNoStanza, statusNoMetadata:
			note(fmt.Sprintf("ignoring repository %d: %s", r.Key, r.Status.Message))
			continue
		case statusOK:
		default:
			note(fmt.Sprintf("repository %d: %s", r.Key, r.Status.Message))
		}
		listing.Repos = append(listing.Repos, r.Key)
	}
	if len(listing.Repos) == 0 {
		return Listing{}, fmt.Errorf(`no repository has a stanza %q; "pgbackrest info" lists the stanzas`, s.Name)
	}
	if len(listing.Repos) == len(info.Repo) {
		listing.Repos = nil
	}
	listing.Backups = info.onlineBackups()
	if len(listing.Backups) == 0 {
		return Listing{}, fmt.Errorf("stanza %q has no online backup; pgBackRest reports: %s", s.Name, info.Status.Message)
	}
	return listing, nil
}

// undecipherable matches the errors of a metadata file that was read with a wrong passphrase, or without one.
var undecipherable = regexp.MustCompile(`CryptoError|FormatError`)

func unreadableError(repo uint, message string, repos int) error {
	if undecipherable.MatchString(message) {
		message = fmt.Sprintf("its metadata cannot be decrypted or is damaged: check repo%d-cipher-type and repo%[1]d-cipher-pass", repo)
	}
	if repos > 1 {
		message += "; to use only another repository, specify --repo NUMBER"
	}
	return fmt.Errorf("pgBackRest cannot read repository %d: %s", repo, message)
}

func (info *stanzaInfo) onlineBackups() (list []*Backup) {
	byID, systems, current := map[uint64]*System{}, map[database]*System{}, map[uint]*System{}
	for _, db := range info.DB { // oldest first within a repository
		major, _ := strconv.Atoi(db.Version)
		system := cmp.Or(byID[db.SystemID], &System{ID: db.SystemID, Major: pg.Major(major)})
		if previous := current[db.Repo]; previous != nil {
			previous.Upgraded = previous != system
		}
		byID[db.SystemID], systems[db.database], current[db.Repo] = system, system, system
	}
	for _, a := range info.Archive {
		if system := systems[a.Database]; system != nil && a.Max > system.ArchiveMax {
			system.ArchiveMax = a.Max
		}
	}
	for _, b := range info.Backup {
		b.System = systems[b.Database]
		if b.System != nil && b.Archive.Stop != "" {
			const defaultSize wal.SegmentSize = 16 << 20
			last, _ := wal.ParseSegmentName(b.Archive.Stop, defaultSize)
			b.LSN.Stop = cmp.Or(b.LSN.Stop, defaultSize.Start(last.Number)) // old releases report no LSNs
			b.LSN.Start = cmp.Or(b.LSN.Start, b.LSN.Stop)
			list = append(list, b)
		}
	}
	slices.SortStableFunc(list, func(a, b *Backup) int { return a.End().Compare(b.End()) })
	return list
}

// TimelineOf returns the timeline in the name of a segment.
func TimelineOf(segment string) pg.TimelineID {
	tli, _ := strconv.ParseUint(segment[:min(8, len(segment))], 16, 32)
	return pg.TimelineID(tli)
}
