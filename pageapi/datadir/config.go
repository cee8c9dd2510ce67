package datadir

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"path"
	"slices"
	"strings"

	"everpage/wal/pg"
)

const (
	mainConf  = "postgresql.conf"
	autoConf  = "postgresql.auto.conf"
	hbaConf   = "pg_hba.conf"
	identConf = "pg_ident.conf"
	hostsConf = "pg_hosts.conf" // 19 and later
)

const minimalConf = `# The source keeps its postgresql.conf outside of its data directory, so this copy starts with PostgreSQL's defaults
# and with what postgresql.auto.conf says.
`

const minimalHBA = `# The source keeps its pg_hba.conf outside of its data directory. Here a role logs in from an account of the same name, or by its password
# over the loopback addresses ("md5" takes SCRAM secrets too).
# TYPE  DATABASE        USER            ADDRESS                 METHOD
local   all             all                                     peer
host    all             all             127.0.0.1/32            md5
host    all             all             ::1/128                 md5
local   replication     all                                     peer
host    replication     all             127.0.0.1/32            md5
host    replication     all             ::1/128                 md5
`

const minimalIdent = "# The source keeps its pg_ident.conf outside of its data directory.\n"

// config adds the source's configuration, without what would lead the copy to the source's own files, and with the
// overrides that keep it from acting on the source's surroundings. Every difference gets a note.
func (b *builder) config(ctx context.Context) error {
	for i, f := range b.c.Files {
		k, err := pg.Classify(f.Path)
		if err != nil {
			return err
		}
		isIncluded := k.Kind == pg.FileUnknown && b.o.Inheritance.hasConfiguration()
		if k.Kind != pg.FileConfig && !isIncluded {
			return fmt.Errorf("%s is not a configuration file, but a %v file: the stored metadata is inconsistent", f.Path, k.Kind)
		}
		if slices.ContainsFunc(b.c.Files[:i], func(other ConfigFile) bool { return other.Path == f.Path }) {
			return fmt.Errorf("%s is listed twice: the stored metadata is inconsistent", f.Path)
		}
	}
	r := newConfReader(b.c.Files)
	r.exists, r.inPlace = b.o.PathExists, b.o.InPlace
	r.omitRecovery = !b.o.InPlace || ofStandby(Settings(b.c.Files))
	r.load()
	b.tree.Settings = r.settings
	if b.o.Configuration != nil {
		c := *b.c
		c.Control = b.parameters()
		files, err := b.o.Configuration(&c, r.source)
		if err != nil {
			return err
		}
		return b.configFiles(slices.Values(files))
	}
	if r.settings["hba_file"] == "" {
		r.needed(hbaConf, minimalHBA)
	}
	if r.settings["ident_file"] == "" {
		r.needed(identConf, minimalIdent)
	}
	r.access(path.Clean(cmp.Or(r.settings["hba_file"], hbaConf)), b.major, false)
	r.access(path.Clean(cmp.Or(r.settings["ident_file"], identConf)), b.major, false)
	if b.major >= 19 {
		r.access(path.Clean(cmp.Or(r.settings["hosts_file"], hostsConf)), b.major, true)
	}
	r.noteReportedSection()
	r.apply(b.overrides(ctx, r))
	r.passwords()
	b.tree.Notes = slices.Concat(b.tree.Notes, r.notes, b.otherDifferences(ctx, r), b.c.ConfigurationGaps())
	b.tree.Required = r.required
	return b.configFiles(func(yield func(ConfigFile) bool) {
		for _, f := range r.files {
			if !yield(*f) {
				return
			}
		}
	})
}

// otherDifferences describes how the copy differs from its source, or may act on it, apart from its settings.
func (b *builder) otherDifferences(ctx context.Context, r *confReader) (notes []string) {
	if file := r.report.ConfigFile; file != "" && file != path.Join(r.report.DataDirectory, mainConf) {
		notes = append(notes, fmt.Sprintf("the source's config_file is %s; the copy has its settings, hba_file and ident_file in its own data_directory, "+
			"but a server that is started with the source's file (as by pg_ctlcluster) uses the current settings of that file", file))
	}
	for _, t := range b.c.Tablespaces {
		link := fmt.Sprintf("pg_tblspc/%d", t.Oid)
		if i := slices.IndexFunc(b.tree.entries, func(e *Entry) bool { return e.Path == link }); i >= 0 {
			if to := cmp.Or(b.tree.entries[i].Link, link); t.Location != "" && to != t.Location {
				notes = append(notes, fmt.Sprintf("tablespace %d is in %s; its recorded location, which --tablespace-mapping takes as OLD, is %s", t.Oid, to, t.Location))
			}
		}
	}
	if src, ok := b.src.(Catalogs); ok && b.o.LocaleExists != nil {
		missing, err := MissingLocales(ctx, src, b.o.At, b.o.LocaleExists)
		if err != nil { // the directory is right all the same
			notes = append(notes, err.Error())
		}
		for _, m := range missing {
			notes = append(notes, m.String())
			r.required = append(r.required, m.String())
		}
	}
	if b.o.Inheritance == nil {
		notes = append(notes, NotCopied)
	}
	switch {
	case b.o.Standby != nil && b.o.Standby.Backup:
		notes = append(notes, "this directory is meant for a standby (pg_basebackup -R). Once promoted, or if started without standby.signal, it archives "+
			"and runs subscriptions and jobs as the source does; for an independent copy, specify a recovery target")
	case b.o.Standby != nil:
		notes = append(notes, "once promoted, the standby archives and runs subscriptions and jobs as the source does")
	case !b.o.InPlace:
		notes = append(notes, "statements that use foreign tables or dblink still reach the servers that they name; a clone's do not")
	}
	return notes
}

// NotCopied names what every kind of copy lacks.
const NotCopied = "replication slots and cumulative statistics are not copied"

// passwords notes which lines lack a password that they had.
func (r *confReader) passwords() {
	for _, p := range slices.Sorted(maps.Keys(r.files)) {
		for line := range strings.Lines(string(r.files[p].Content)) {
			if text := strings.TrimSpace(line); strings.Contains(text, pg.LeftOut) && text[0] != '#' {
				r.require(fmt.Sprintf("%s: passwords are never copied from the source, so replace %s with yours: %s", p, pg.LeftOut, pg.Text(text)))
			}
		}
	}
}

func (b *builder) configFiles(files iter.Seq[ConfigFile]) error {
	for f := range files {
		if b.ownHistory != nil {
			f.Content = withAncestry(f, b.o.Timeline, b.ownHistory)
		}
		mode := f.Mode.Perm() & 0o700
		if err := b.file(f.Path, mode|fileMode, int64(len(f.Content)), static(f.Content)); err != nil {
			return err
		}
	}
	return nil
}

// Settings returns the server-wide settings that a server's configuration files give, by their names in lower case.
func Settings(files []ConfigFile) map[string]string {
	r := newConfReader(files)
	r.load()
	return r.settings
}
