package datadir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// Inheritance is what the successor of a cleanly stopped primary gets from that server's own directory. It is valid only
// for a tree that is planned right after the shutdown checkpoint.
type Inheritance struct {
	// Configuration has the directory's *.conf files and those that they refer to, which replace the captured ones.
	// It is nil if they are not known.
	Configuration []ConfigFile
	// External names the configuration files that the server has read from elsewhere. The captured ones stand for them.
	External []string
	// Files are added as they are.
	Files []InheritedFile
	// LogicalSlots says that they include a logical replication slot.
	LogicalSlots bool
	// UnloggedLSN is that of the server's pg_control, if the successor gets its unlogged relations.
	UnloggedLSN pg.LSN
}

// InheritedFile is a file other than a relation's. Its content must stay readable until the tree is written.
type InheritedFile struct {
	Path    string
	Content *io.SectionReader
}

// section is content that is read from elsewhere.
type section struct{ *io.SectionReader }

func (s section) read(_ context.Context, offset int64, dst []byte) error {
	n, err := s.ReadAt(dst, offset)
	if n == len(dst) && errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// inherited adds the files of Options.Inheritance.
func (b *builder) inherited(context.Context) error {
	if b.o.Inheritance == nil {
		return nil
	}
	for _, f := range b.o.Inheritance.Files {
		if _, err := pg.Classify(f.Path); err != nil {
			return fmt.Errorf("inherited file: %w", err)
		}
		if b.seen[f.Path] && path.Ext(f.Path) == ".ready" {
			continue
		}
		if err := b.file(f.Path, fileMode, f.Content.Size(), section{f.Content}); err != nil {
			return err
		}
	}
	return nil
}

func (in *Inheritance) hasConfiguration() bool { return in != nil && in.Configuration != nil }

// configure combines the inherited configuration with the captured one, which still provides whatever came from outside
// of the directory. whole says that no such file was in use. There are two cases:
//
//   - postgresql.conf is external, as on Debian. Only postgresql.auto.conf is inherited.
//   - Otherwise all files are, but those that are external themselves.
//
// The report keeps only the settings that no inherited file can have given.
func (in *Inheritance) configure(captured []ConfigFile) (files []ConfigFile, whole bool) {
	report := reportOf(captured)
	located := newConfReader(in.Configuration)
	located.report.DataDirectory = report.DataDirectory
	external := in.externalFiles(report, located)
	hasMain := !slices.Contains(external, mainConf)
	isInherited := func(p string) bool {
		if !hasMain {
			return p == autoConf
		}
		return (path.Ext(p) == ".conf" || located.files[p] != nil) && !slices.Contains(external, p)
	}
	whole = len(external) == 0 && !located.lacksInclude
	report.PendingRestart = nil
	report.CustomUnknown = report.CustomUnknown && !hasMain
	report.Unloaded = slices.DeleteFunc(report.Unloaded, isInherited)
	report.Settings = slices.DeleteFunc(report.Settings, func(s pg.ReportedSetting) bool {
		p, inside := located.belowData(s.Origin)
		whole = whole && (inside || !path.IsAbs(s.Origin))
		return inside && isInherited(p)
	})

	files = []ConfigFile{{Path: pg.ReportFile, Mode: fileMode, Content: report.Format()}}
	for _, f := range captured {
		if f.Path != pg.ReportFile && !isInherited(f.Path) {
			files = append(files, f)
		}
	}
	for _, f := range in.Configuration {
		if f.Path == autoConf && (!hasMain || located.lacksInclude) {
			f.Content = append(endLine(f.Content), reportedElsewhere(captured, f.Content, located.source)...)
		}
		if isInherited(f.Path) {
			files = append(files, f)
		}
	}
	return files, whole
}

// reportedElsewhere returns the part of a captured pg.ReportedSection that may come from files outside of the directory. It
// omits what the inherited postgresql.auto.conf or other known files set.
func reportedElsewhere(captured []ConfigFile, auto []byte, known map[string]string) (lines string) {
	inAuto := Settings([]ConfigFile{{Path: autoConf, Content: auto}})
	for _, f := range captured {
		if f.Path != autoConf {
			continue
		}
		_, section, _ := strings.Cut(string(f.Content), pg.ReportedSection)
		for line := range strings.Lines(section) {
			name, _, ok := pg.ParseSetting(line)
			_, isKnown := known[name]
			if _, isAuto := inAuto[name]; ok && !isKnown && !isAuto {
				lines += line
			}
		}
	}
	return lines
}

// externalFiles adds to External what the report and the settings show. r has the inherited files, and is not loaded yet.
func (in *Inheritance) externalFiles(report pg.Report, r *confReader) []string {
	external := slices.Clone(in.External)
	isElsewhere := report.ConfigFile != "" && report.ConfigFile != path.Join(report.DataDirectory, mainConf)
	if isElsewhere || r.files[mainConf] == nil {
		return append(external, mainConf)
	}
	r.load()
	for setting, standard := range standardFiles {
		if _, inside := r.belowData(r.source[setting]); path.IsAbs(r.source[setting]) && !inside {
			external = append(external, standard)
		}
	}
	return external
}
