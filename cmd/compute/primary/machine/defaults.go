package machine

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"everpage/cmd/internal/keptfiles"
	"everpage/wal/pg"
)

// This file gives a server fast settings, unless the user has chosen others.

const (
	// mountMemory is what the mount may use.
	mountMemory = 256 << 20
	// buffersShare is the percentage of the rest that shared_buffers gets. The backends and the kernel's cache have the remainder.
	// With 1 GB, 25 % slows lookups by a sixth. 60 % gains under a tenth, and leaves too little for a hundred backends.
	buffersShare = 40
	leastBuffers = 32 << 20
)

// computedSettings returns those for a database that has so much memory. A checkpoint must get all dirty buffers through the
// disk, so they are no larger than that.
func computedSettings(memory, disk int64) map[string]string {
	megabytes := func(bytes int64) string { return fmt.Sprint(max(bytes, leastBuffers)>>20, "MB") }
	return map[string]string{
		"shared_buffers":       megabytes(min((memory-mountMemory)*buffersShare/100, disk)),
		"effective_cache_size": megabytes(memory - mountMemory),
		// A miss waits for a round trip, and many can share that time.
		"effective_io_concurrency":   "32",
		"maintenance_io_concurrency": "32",
	}
}

// initdbBuffers matches the line that initdb writes on any machine with more than a little memory.
var initdbBuffers = regexp.MustCompile(`(?m)^shared_buffers = 128MB\t+# min 128kB$`)

// dropInitdbBuffers turns that line into a comment, or each reload would complain of it. PostgreSQL 14 keeps it for its restores,
// which would otherwise have 8 MB.
func (l *launch) dropInitdbBuffers(major pg.Major) error {
	return l.inDirectory(l.dir, func(root *os.Root) error {
		content, _ := root.ReadFile("postgresql.conf") // it may be a link to elsewhere
		if major < 15 || !initdbBuffers.Match(content) {
			return nil
		}
		return replaceFile(root, "postgresql.conf", initdbBuffers.ReplaceAll(content, []byte("#$0")))
	})
}

// unchosen returns those of some names that the user is known not to have set.
func (l *launch) unchosen(names []string) ([]string, error) {
	var files keptfiles.Settings
	err := l.inDirectory(l.dir, func(root *os.Root) error {
		files = l.readSettings(root)
		return nil
	})
	if err != nil || files.Incomplete {
		return nil, err
	}
	chosen := slices.Collect(maps.Keys(parseOptions(l.Options)))
	for _, content := range files.Files {
		for line := range strings.Lines(string(initdbBuffers.ReplaceAll(content, nil))) {
			name, _, _ := pg.ParseSetting(line)
			chosen = append(chosen, name)
		}
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(chosen, name) }), nil
}

// compute adds the settings that follow from this machine's memory. They are on the command line, so that no other machine gets them.
func (l *launch) compute() (err error) {
	settings := computedSettings(l.Memory(), l.Disk)
	l.computed, err = l.unchosen(slices.Sorted(maps.Keys(settings)))
	for _, name := range l.computed {
		l.arguments = append(l.arguments, "-c", name+"="+settings[name])
	}
	return err
}

// warnOfOverridden follows a reload, which cannot change what is on the command line.
func (l *launch) warnOfOverridden() {
	if still, err := l.unchosen(l.computed); err == nil && len(still) < len(l.computed) {
		l.Log.Warn("your value for one of these settings replaces the computed one only at the next start", "names", l.computed)
	}
}

// protectCopies turns page images on if this server allows a physical copy. The mount does that for later changes of the rules.
func (l *launch) protectCopies() error {
	var areOff, mayAdmit bool
	err := l.inDirectory(l.dir, func(root *os.Root) error {
		areOff = keptfiles.HasImagesOff(keptfiles.FS(root))
		mayAdmit = keptfiles.MayAdmitStandbys(keptfiles.FS(root), l.path(currentLink))
		return nil
	})
	if err != nil || !areOff {
		return err
	}
	archiveMode, err := l.show("archive_mode")
	if err != nil {
		return err
	}
	rules, err := l.show("hba_file")
	if err != nil {
		return err
	}
	if archiveMode == "off" && rules == l.path(currentLink)+"/pg_hba.conf" && !mayAdmit {
		return nil
	}
	l.Log.Info("turning full_page_writes on, because a physical copy of the database is possible")
	return l.inDirectory(l.dir, keptfiles.TurnImagesOn)
}
