package replay

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"everpage/wal/pg"
	"everpage/wal/stream"
)

// barmanInfo describes a backup of Barman or barman-cloud. It lies beside the data directory or the tar files.
const barmanInfo = "backup.info"

// barmanBackup has the fields of a backup.info.
type barmanBackup map[string]string

func readBarmanInfo(dir string) (barmanBackup, error) {
	content, err := os.ReadFile(filepath.Join(dir, barmanInfo))
	if err != nil {
		return nil, err
	}
	info := barmanBackup{}
	for line := range strings.Lines(string(content)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		info[name] = value
	}
	return info, nil
}

func (info barmanBackup) checkComplete(dir string) error {
	if status := info["status"]; status != "" && status != "DONE" && status != "WAITING_FOR_WALS" {
		return fmt.Errorf("the Barman backup in %s is incomplete: its status is %s", dir, status)
	}
	return nil
}

// barmanTablespace matches the OID in an entry of the field "tablespaces", which is a list in Python's syntax.
var barmanTablespace = regexp.MustCompile(`['"], (\d+), ['"]/`)

// label checks that each tablespace has an archive, and returns what the fields say about the start of the backup.
func (info barmanBackup) label(tars []tarFile) (stream.BackupLabel, error) {
	for _, m := range barmanTablespace.FindAllStringSubmatch(info["tablespaces"], -1) {
		oid := m[1]
		if !slices.ContainsFunc(tars, func(t tarFile) bool { return t.target == tablespaceTarget+oid }) {
			return stream.BackupLabel{}, fmt.Errorf("tablespace %s is missing from the backup", oid)
		}
	}
	start, err := pg.ParseLSN(info["begin_xlog"])
	if err != nil {
		return stream.BackupLabel{}, errSearchTars
	}
	timeline, err := strconv.ParseUint(info["timeline"], 10, 32)
	if err != nil {
		return stream.BackupLabel{}, errSearchTars
	}
	// The checkpoint is not recorded, but is no earlier than the start.
	return stream.BackupLabel{Start: start, Checkpoint: start, StartFile: info["begin_wal"], Timeline: pg.TimelineID(timeline)}, nil
}
