package replay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"everpage/cmd/compute/clone"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file reads shared catalogs from the files of a backup. Visibility is unknown before recovery.

// sharedTuples returns every version of the rows of a shared catalog.
func sharedTuples(dir string, catalog pg.Oid) ([]heap.Tuple, error) {
	relMap, err := os.ReadFile(filepath.Join(dir, "global/pg_filenode.map"))
	if err != nil {
		return nil, err
	}
	var node uint32
	for pair := range slices.Chunk(relMap, 8) {
		if len(pair) == 8 && binary.LittleEndian.Uint32(pair) == uint32(catalog) {
			node = binary.LittleEndian.Uint32(pair[4:])
		}
	}
	content, err := os.ReadFile(filepath.Join(dir, "global", fmt.Sprint(node)))
	if err != nil {
		return nil, err
	}
	var tuples []heap.Tuple
	for page := range slices.Chunk(pg.Page(content), pg.BlockSize) {
		if len(page) < pg.BlockSize || !page.Valid() {
			continue
		}
		for item := 1; item <= page.ItemCount(); item++ {
			if tuple, err := heap.TupleAt(page, pg.OffsetNumber(item)); err == nil {
				tuples = append(tuples, tuple)
			}
		}
	}
	return tuples, nil
}

// rowName returns the name that follows the OID in a row of pg_authid or pg_database.
func rowName(row []byte) string {
	name, _, _ := bytes.Cut(row[4:68], []byte{0})
	return string(name)
}

// replicationRoles returns the roles that may be able to connect for replication, superusers first.
func replicationRoles(dir string) ([]string, error) {
	const pgAuthid, rolsuper, rolcanlogin, rolreplication = 1260, 68, 72, 73
	tuples, err := sharedTuples(dir, pgAuthid)
	if err != nil {
		return nil, err
	}
	var superusers, others []string
	for _, tuple := range tuples {
		row, err := tuple.Data()
		switch {
		case err != nil || len(row) <= rolreplication || row[rolcanlogin] == 0:
		case row[rolsuper] != 0:
			superusers = append(superusers, rowName(row))
		case row[rolreplication] != 0:
			others = append(others, rowName(row))
		}
	}
	if len(superusers)+len(others) == 0 {
		return nil, errors.New("no superuser or replication role can log in")
	}
	return append(superusers, others...), nil
}

// noteLocales warns of locales that this machine lacks. The replay needs none, but the clones of an undo do.
func (s *Standby) noteLocales(dir string) error {
	const pgDatabase = 1262
	tuples, err := sharedTuples(dir, pgDatabase)
	if err != nil {
		return fmt.Errorf("could not read the databases of the backup: %w", err)
	}
	installed := clone.Locales()
	var missing []datadir.MissingLocale
	for _, tuple := range tuples {
		row, err := tuple.Data()
		if err != nil || (tuple.Infomask()&heap.XmaxCommitted != 0 && !tuple.LockedOnly()) {
			continue
		}
		for _, locale := range pgcatalog.LocalesOfRow(s.archive.system.Major, row) {
			if !installed(locale) && rowName(row) != "template0" {
				missing = append(missing, datadir.MissingLocale{Database: rowName(row), Locale: locale})
			}
		}
	}
	if len(missing) > 0 {
		s.note("warning: %s; the import does not need it, but undo and clones do", clone.DescribeMissingLocales(missing))
	}
	return nil
}
