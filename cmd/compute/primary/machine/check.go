package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"everpage/cluster/command"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/keptfiles"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file finds out whether this machine could take over, by planning that.

const (
	checkTimeout = time.Minute
	// trialDir stands for a data directory in a check.
	trialDir = "trial"
)

// Check implements primary.Machine.
func (m *Machine) Check(ctx context.Context, pages *pageapi.Client) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := errors.Join(m.checkPort(), m.makeRoom()); err != nil {
		return err
	}
	src, err := pages.Snapshot(ctx, pageapi.Position{})
	if err != nil {
		return err
	}
	bin, err := m.findServer(ctx, src.Major())
	if err != nil {
		return err
	}
	kept, err := fetchKept(ctx, pages, keptfiles.Configuration)
	if err != nil {
		return err
	}
	dir := m.path(trialDir)
	defer m.deleteFiles(dir)
	tree, err := m.planTrial(ctx, pages, src, kept, dir)
	if err != nil {
		return err
	}
	settings := maps.Clone(tree.Settings)
	maps.Copy(settings, parseOptions(m.Options))
	if kept.hasConfiguration() {
		settings, err = m.trySettings(bin, dir, kept)
		if err != nil {
			return err
		}
	}
	if err := errors.Join(m.checkFiles(dir, settings, kept), checkLibraries(settings, bin), checkSlots(settings, kept.Slots, src.Major())); err != nil {
		return err
	}
	return checkLocales(ctx, src)
}

func (m *Machine) planTrial(ctx context.Context, pages *pageapi.Client, src *pageapi.Snapshot, kept *keptSet, dir string) (*datadir.Tree, error) {
	plan, err := m.newPlan(pages, src, dir, datadir.Purpose{}, kept)
	if err != nil {
		return nil, err
	}
	if err := plan.Try(ctx); err != nil {
		return nil, err
	}
	tree := plan.Tree
	m.adoptSettings(tree, kept, src.SegmentSize())
	return tree, m.describeMount(dir).Check(tree)
}

// trySettings returns the settings with which the server would start. The link "data" leads to a directory with the kept
// configuration meanwhile, since that may name files by absolute paths.
func (m *Machine) trySettings(bin, dir string, kept *keptSet) (_ map[string]string, err error) {
	if err := m.makeDirectory(dir, kept.files[keptfiles.Configuration]); err != nil {
		return nil, err
	}
	if err := m.link(dir); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.Remove(m.path(currentLink))) }()
	l := &launch{Machine: m, bin: bin, dir: dir, arguments: m.arguments(m.path(currentLink))}
	level, _, err := l.accept()
	if err != nil {
		return nil, err
	}
	settings, err := l.values()
	if err != nil {
		return nil, err
	}
	settings["wal_level"] = level
	return settings, nil
}

// checkFiles fails if the server's account cannot read a file that only this machine may lack.
func (m *Machine) checkFiles(dir string, settings map[string]string, kept *keptSet) error {
	files := map[string]string{"hba_file": settings["hba_file"]}
	if !datadir.IsOff(settings["ssl"]) {
		files["ssl_cert_file"] = cmp.Or(settings["ssl_cert_file"], "server.crt")
		files["ssl_key_file"] = cmp.Or(settings["ssl_key_file"], "server.key")
		for _, name := range []string{"ssl_ca_file", "ssl_crl_file", "ssl_crl_dir", "ssl_dh_params_file"} {
			files[name] = settings[name]
		}
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		file := files[name]
		inside := keptfiles.Below(m.path(currentLink), ".", file)
		switch {
		case file == "":
			continue
		case inside == "" && !filepath.IsAbs(file):
			file = filepath.Join(m.path(currentLink), file)
		case inside == "":
		case kept.Directory == "" && name != "hba_file":
			return fmt.Errorf("%s is in the old primary's data directory, and the nodes have no TLS files of that server; "+
				"put them on each machine, and set their absolute paths", name)
		default: // only a link can lead to a file of this machine
			file = filepath.Join(dir, inside)
			if _, err := os.Readlink(file); err != nil {
				continue
			}
		}
		if run(m.command("", "test", "-r", file), "") != nil {
			return fmt.Errorf("%s is %s, which %s cannot read on this machine", name, files[name], m.Account.Name)
		}
	}
	return nil
}

func checkLibraries(settings map[string]string, bin string) error {
	for _, name := range []string{"shared_preload_libraries", "session_preload_libraries", "archive_library"} {
		missing, err := clone.MissingLibraries(settings[name], bin)
		if err != nil {
			return err
		}
		if len(missing) > 0 {
			return fmt.Errorf("%s lists %s, which the server in %s lacks", name, strings.Join(missing, ", "), bin)
		}
	}
	return nil
}

// checkSlots fails if only the holder's command line has the wal_level that its logical slots need before PostgreSQL 19.
func checkSlots(settings map[string]string, slots []command.KeptSlot, major pg.Major) error {
	i := slices.IndexFunc(slots, func(s command.KeptSlot) bool { return s.Logical })
	level := strings.ToLower(settings["wal_level"])
	if i < 0 || major >= 19 || level == "logical" || level == "minimal" { // then it keeps its level
		return nil
	}
	return fmt.Errorf(`the logical replication slot %s requires wal_level = logical; set that by ALTER SYSTEM, or add "-- -c wal_level=logical" here`, slots[i].Name)
}

func checkLocales(ctx context.Context, src *pageapi.Snapshot) error {
	missing, err := datadir.MissingLocales(ctx, src, src.LSN(), clone.Locales())
	if err == nil && len(missing) > 0 { // a catalog that cannot be read is no fault of this machine
		return errors.New(missing[0].String())
	}
	if findings := clone.Sorter(src.Major()).Examine(ctx, src, src.LSN()); findings.Verdict() == sortorder.OrderDiffers {
		return errors.New(findings.Summary() + "; use a machine with the primary's C library and ICU")
	}
	return nil
}
