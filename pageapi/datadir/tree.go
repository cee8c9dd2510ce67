package datadir

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"sync"
	"time"

	"everpage/cluster/mountmode"
	"everpage/wal"
	"everpage/wal/pg"
)

// ControlPath is the path of pg_control. It must be written last, so that no server starts on a partial directory.
const ControlPath = "global/pg_control"

// Options configures [Plan].
type Options struct {
	At pg.LSN
	// Timeline is the new timeline that the server will write. If the server may become the primary, it must be above
	// every timeline that a primary has used.
	Timeline pg.TimelineID
	// Continue keeps the server on the timeline of At, starting at the next segment. Timeline must be that timeline.
	Continue bool
	// Parents is the content of the history file of the timeline that At lies on; empty on timeline 1.
	Parents []byte
	// WAL is the initial WAL of the new timeline, or nil if it is no longer available. The timeline then begins at the
	// next segment, and no standby can follow the switch.
	WAL *wal.Tail
	// InPlace keeps the settings with which a primary serves others: its addresses, archiving, standbys and
	// subscriptions.
	InPlace bool
	// Mounted says that the directory will be a mount, on which a crash can tear a page whatever the file system below.
	Mounted bool
	// WALKeepSize, if not 0, lowers the wal_keep_size that this or an earlier restore in place sets. It is in bytes.
	WALKeepSize int64
	// Overrides, if set, returns further settings that the server needs, given those that it would have.
	Overrides func(settings map[string]string) []Override
	// Mode is that of a Mounted directory.
	Mode mountmode.Mode
	// Inheritance is set by a take-over, even if it is empty. That then says itself what the server lacks.
	Inheritance *Inheritance
	// Standby, if set, plans a standby. At is then the redo pointer of its checkpoint; Timeline, WAL and Histories are
	// ignored.
	Standby *Standby
	// Histories are the history files of the timelines that primaries of the system have used, as far as they are
	// known.
	Histories map[pg.TimelineID][]byte
	// Planned are the history files of earlier restores in place that the cluster has not followed. Their servers may
	// have been started elsewhere, and have archived them.
	Planned map[pg.TimelineID][]byte
	// Reason is the human-readable reason in the new history file.
	Reason string
	// Purpose is appended to the reason by the client that reserves the timeline of a restore.
	Purpose Purpose
	// Now is the timestamp for pg_control.
	Now time.Time
	// TablespaceTarget returns the target of a tablespace's link. If nil, all tablespaces become directories in
	// pg_tblspc.
	TablespaceTarget func(Tablespace) (string, error)
	// WALDir, if set, is the absolute path to which pg_wal links.
	WALDir string
	// PathExists reports whether an absolute path outside of the data directory exists where the server will run, for
	// settings that name one. If nil, no such path is assumed to exist.
	PathExists func(string) bool
	// LocaleExists reports whether the machine that will run the server has a locale. Nil assumes that it has all.
	LocaleExists func(string) bool
	// Current is the source at its newest LSN. A standby takes its configuration from it. Nil: from the LSN At.
	Current *Cluster
	// Configuration generates the configuration files from the settings found in the source's files. If nil, the
	// source's files are kept, except for settings that are unsuitable for a copy.
	Configuration func(c *Cluster, source map[string]string) ([]ConfigFile, error)
	// Unsorted are indexes to mark invalid, by database.
	Unsorted map[pg.Oid][]pg.Oid
	// AllowMissing omits damaged user indexes and marks them invalid.
	AllowMissing bool
	// KeepDamage accepts damaged relations, for a server that is to get an error when it reads a lost page. In the
	// tree's entries such a page has an invalid header.
	KeepDamage bool
	// Zero plans a salvage. It must have all lost pages of the relations, which are zeros in the tree's entries. The
	// two options above then have no effect. Without any of the three, damage is an error.
	Zero *Losses
}

// Tree is a data directory at an LSN.
type Tree struct {
	At         pg.LSN
	Major      pg.Major
	Timeline   pg.TimelineID
	CheckPoint pg.LSN // start of the generated checkpoint record, after which the server writes
	WALEnd     pg.LSN // end of the included WAL; 0 for a standby
	Bytes      int64  // the sum of all files' sizes
	Files      int
	Unlogged   []pg.RelFileLocator // the unlogged relations, which are empty
	// Missing are the indexes that were left out.
	Missing []DamagedRelation
	// Damaged are the relations that Options.KeepDamage has accepted. Reads may find more.
	Damaged []DamagedRelation
	// Salvage describes the pages of Options.Zero. It is nil if there are none.
	Salvage *Salvage
	// Notes describe the changes to the configuration, one sentence each.
	Notes []string
	// Required are those of the Notes on which the user must act before the server starts.
	Required []string
	// Settings are the settings retained from the source's configuration files, with the copy's wal_keep_size.
	Settings map[string]string

	// InheritsConfiguration says that no configuration file is one that the nodes have captured.
	InheritsConfiguration bool

	// Checksums reports whether data checksums are enabled.
	Checksums bool

	// Forks are the forks whose files consist of exactly the source's pages, in order. Their entries are created lazily
	// by Entries.
	Forks []Relation

	src     Source
	entries []*Entry // all but the files of Forks
	all     func() []*Entry
	part    bool // it is a Head or a Rest
	rest    bool
}

// inHead reports whether a server reads a path before it sets up its shared memory (PostmasterMain).
func inHead(path string) bool {
	switch path {
	case "PG_VERSION", mainConf, autoConf, "global", ControlPath:
		return true
	}
	return false
}

// Head returns the part of the tree that satisfies inHead, and pg_control separately. Write accepts the part like a
// whole tree.
func (t *Tree) Head() (part *Tree, control *Entry) {
	control = t.entries[slices.IndexFunc(t.entries, func(e *Entry) bool { return e.Path == ControlPath })]
	return t.only(func(e *Entry) bool { return inHead(e.Path) && e != control }), control
}

// Rest returns the tree without its Head and the files of Forks. Write adds it to the directory that has the Head.
func (t *Tree) Rest() *Tree {
	p := t.only(func(e *Entry) bool { return !inHead(e.Path) })
	p.rest = true
	return p
}

func (t *Tree) only(wanted func(*Entry) bool) *Tree {
	p := *t
	p.part, p.Forks, p.entries, p.Bytes, p.Files = true, nil, nil, 0, 0
	for _, e := range t.entries {
		if !wanted(e) {
			continue
		}
		if e.Mode.IsRegular() {
			p.Bytes += e.Size
			p.Files++
		}
		p.entries = append(p.entries, e)
	}
	p.all = sync.OnceValue(p.list)
	return &p
}

// Entries returns all files, directories and links. A directory precedes its contents.
func (t *Tree) Entries() []*Entry { return t.all() }

func (t *Tree) list() []*Entry {
	all := slices.Clone(t.entries)
	for _, r := range t.Forks {
		all = t.appendFiles(all, r, r.RelFork, nil)
	}
	slices.SortFunc(all, func(x, y *Entry) int { return cmp.Compare(x.Path, y.Path) })
	return all
}

// segments is how many files a fork has. An empty one has one.
func (r Relation) segments() uint32 { return (max(r.Blocks, 1)-1)/pg.SegmentBlocks + 1 }

// appendFiles appends the segments of one fork, read from r, as the files of fork as.
func (t *Tree) appendFiles(to []*Entry, r Relation, as pg.RelFork, patches []patch) []*Entry {
	for segment := range r.segments() {
		first := segment * pg.SegmentBlocks
		blocks := min(r.Blocks-first, pg.SegmentBlocks)
		c := &pageFile{src: t.src, fork: r.RelFork, first: first, known: blocks, at: t.At, relation: true, checksums: t.Checksums, patches: patches}
		to = append(to, &Entry{Path: t.Major.RelationPath(as, segment), Mode: fileMode, Size: int64(blocks) * pg.BlockSize, content: c})
	}
	return to
}

// pgDirs are the directories that initdb makes.
func pgDirs(m pg.Major) []string {
	dirs := []string{"base", "global", "pg_commit_ts", "pg_dynshmem", "pg_logical", "pg_logical/mappings", "pg_logical/snapshots", "pg_multixact",
		"pg_multixact/members", "pg_multixact/offsets", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat", "pg_stat_tmp",
		"pg_subtrans", "pg_tblspc", "pg_twophase", "pg_wal", "pg_wal/archive_status", "pg_xact"}
	if m >= 17 {
		dirs = append(dirs, "pg_wal/summaries")
	}
	return dirs
}

const (
	dirMode  = fs.ModeDir | 0o700
	fileMode = fs.FileMode(0o600)
)

// builder gathers the entries of a tree.
type builder struct {
	src     Source
	o       Options
	c       *Cluster
	major   pg.Major
	tree    *Tree
	seen    map[string]bool
	missing map[pg.RelFileLocator]bool
	patches map[pg.RelFork][]patch

	lastDamaged map[pg.RelFork]pg.BlockNumber // the highest block that the source reports

	maybeArchived pg.TimelineID // up to which history files are marked for the archiver, though the archive may have them

	ownHistory []byte // the history file of Options.Timeline; nil for a standby

	subscriptions bool // pg_subscription has pages
}

// Plan builds the tree of a lineage at an LSN; page contents are read later. It returns a *DamagedError if relations
// cannot be restored.
func Plan(ctx context.Context, src Source, o Options) (*Tree, error) {
	c, err := src.Cluster(ctx, o.At)
	if err != nil {
		return nil, err
	}
	c = asConfigured(c, o.Current)
	b := &builder{src: src, o: o, c: c, major: c.Control.Major, seen: map[string]bool{}, missing: map[pg.RelFileLocator]bool{},
		patches: map[pg.RelFork][]patch{}, lastDamaged: map[pg.RelFork]pg.BlockNumber{}}
	b.tree = &Tree{At: o.At, Major: b.major, Timeline: o.Timeline, Checksums: c.Control.DataChecksumVersion != 0, src: src}
	if o.Inheritance.hasConfiguration() {
		c.Files, b.tree.InheritsConfiguration = o.Inheritance.configure(c.Files)
	}
	if b.tree.InheritsConfiguration {
		c.FilesKnown = AllFilesKnown
	}
	if err := b.preflight(ctx); err != nil {
		return nil, err
	}
	if err := b.salvage(ctx); err != nil {
		return nil, err
	}
	if err := b.markUnsorted(ctx); err != nil {
		return nil, err
	}
	if o.Zero != nil {
		b.tree.src = substituted{src, zeroing{src, o.Zero}}
	} else if o.KeepDamage {
		b.tree.src = substituted{src, invalidating{src}}
	}
	steps := []func(context.Context) error{b.fixed, b.control, b.relations, b.slrus, b.small, b.config, b.inherited}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	b.tree.all = sync.OnceValue(b.tree.list)
	return b.tree, nil
}

// dir adds a directory and those above it, once.
func (b *builder) dir(p string) {
	if p == "." || b.seen[p] {
		return
	}
	b.dir(path.Dir(p))
	b.seen[p] = true
	b.tree.entries = append(b.tree.entries, &Entry{Path: p, Mode: dirMode})
}

func (b *builder) link(p, target string) {
	b.seen[p] = true
	b.tree.entries = append(b.tree.entries, &Entry{Path: p, Mode: fs.ModeSymlink | 0o777, Link: target})
}

func (b *builder) file(p string, mode fs.FileMode, size int64, c content) error {
	if b.seen[p] {
		return twice(p)
	}
	b.dir(path.Dir(p))
	b.seen[p] = true
	b.tree.entries = append(b.tree.entries, &Entry{Path: p, Mode: mode, Size: size, content: c})
	b.tree.Bytes += size
	b.tree.Files++
	return nil
}

func twice(p string) error {
	return fmt.Errorf("%s would be written twice: the stored metadata is inconsistent", p)
}

func (b *builder) static(p string, data []byte) error {
	return b.file(p, fileMode, int64(len(data)), static(data))
}

// fixed adds the directories of every cluster and the user's tablespaces.
func (b *builder) fixed(context.Context) error {
	if b.o.WALDir != "" {
		b.link(walDir, b.o.WALDir)
	}
	for _, d := range pgDirs(b.major) {
		b.dir(d)
	}
	targets := map[string]pg.Oid{}
	for _, t := range b.c.Tablespaces {
		p := fmt.Sprintf("pg_tblspc/%d", t.Oid)
		if b.seen[p] {
			return fmt.Errorf("tablespace %d is listed twice: the stored metadata is inconsistent", t.Oid)
		}
		if b.o.TablespaceTarget != nil && t.Location != "" {
			target, err := b.o.TablespaceTarget(t)
			if err != nil {
				return err
			}
			if other, taken := targets[path.Clean(target)]; taken {
				return fmt.Errorf("tablespaces %d and %d would both be written to %s: map them to different directories", other, t.Oid, target)
			}
			if path.Clean(target) == b.o.WALDir {
				return fmt.Errorf("tablespace %d and the WAL would both be written to %s: use different directories", t.Oid, target)
			}
			targets[path.Clean(target)] = t.Oid
			b.link(p, target)
		}
		b.dir(p + "/" + b.major.TablespaceVersionDir())
	}
	return b.static("PG_VERSION", fmt.Appendf(nil, "%d\n", b.major))
}

const relationsPart = 1024

// relations adds the files of all relations: no free space maps, which the WAL does not cover, and what unlogged relations have after a crash.
func (b *builder) relations(ctx context.Context) error {
	var parts [][]Relation // one slice that grows would be copied many times
	unlogged := map[pg.RelFileLocator]bool{}
	err := b.src.Relations(ctx, b.o.At, func(r Relation) error {
		if r.Fork == pg.InitFork {
			unlogged[r.RelFileLocator] = true
		}
		if len(parts) == 0 || len(parts[len(parts)-1]) == relationsPart {
			parts = append(parts, make([]Relation, 0, relationsPart))
		}
		parts[len(parts)-1] = append(parts[len(parts)-1], r)
		return nil
	})
	if err != nil {
		return err
	}
	subscriptions, err := b.c.catalogs().SubscriptionFile()
	if err != nil {
		return err
	}
	all := slices.Concat(parts...)
	slices.SortFunc(all, func(x, y Relation) int {
		if x.Rel != y.Rel && x.DB == y.DB && x.Spc == y.Spc { // as nearly always
			return cmp.Compare(x.Rel, y.Rel)
		}
		return compareForks(x.RelFork, y.RelFork)
	})
	b.tree.Forks = all[:0] // filtered in place
	for i, r := range all {
		if i+1 < len(all) && all[i+1].RelFork == r.RelFork {
			return twice(b.major.RelationPath(r.RelFork, 0))
		}
		if r.Fork == pg.MainFork && r.Blocks > 0 && r.RelFileLocator == subscriptions {
			b.subscriptions = true
		}
		if b.missing[r.RelFileLocator] {
			continue
		}
		if err := b.checkTablespace(r.RelFileLocator); err != nil {
			return err
		}
		switch {
		case r.Fork == pg.FSMFork, unlogged[r.RelFileLocator] && r.Fork != pg.InitFork:
			continue
		case r.Fork == pg.InitFork:
			// A server that starts without recovery does not make the main fork anew (ResetUnloggedRelations).
			if err := b.relation(r, pg.RelFork{RelFileLocator: r.RelFileLocator}); err != nil {
				return err
			}
		}
		if err := b.relation(r, r.RelFork); err != nil {
			return err
		}
	}
	if n := len(unlogged); n > 0 {
		b.tree.Unlogged = slices.Collect(maps.Keys(unlogged))
		b.tree.Notes = append(b.tree.Notes, fmt.Sprintf("%d unlogged relations are empty, as after a crash: their contents are not written to WAL", n))
	}
	// An index that is left out has an empty file, so that what only asks for its size finds one.
	for loc := range b.missing {
		if err := b.static(b.major.RelationPath(pg.RelFork{RelFileLocator: loc}, 0), nil); err != nil {
			return err
		}
	}
	return nil
}

// checkTablespace refuses a relation whose files would lie in a tablespace that is not there.
func (b *builder) checkTablespace(r pg.RelFileLocator) error {
	if r.Spc == pg.DefaultTablespace || r.Spc == pg.GlobalTablespace {
		return nil
	}
	if !slices.ContainsFunc(b.c.Tablespaces, func(t Tablespace) bool { return t.Oid == r.Spc }) {
		return fmt.Errorf("relation %s is in tablespace %d, which does not exist at %s: the stored metadata is inconsistent", r, r.Spc, b.o.At)
	}
	return nil
}

// relation adds the segments of one fork, read from r, as the files of fork as.
func (b *builder) relation(r Relation, as pg.RelFork) error {
	t := b.tree
	if as == r.RelFork && len(b.patches[as]) == 0 {
		if n := len(t.Forks); n == 0 || t.Forks[n-1].Spc != r.Spc || t.Forks[n-1].DB != r.DB {
			b.dir(b.major.DatabaseDir(r.Spc, r.DB))
		}
		t.Forks = append(t.Forks, r)
		t.Bytes += int64(r.Blocks) * pg.BlockSize
		t.Files += int(r.segments())
		return nil
	}
	for _, e := range t.appendFiles(nil, r, as, b.patches[r.RelFork]) {
		if err := b.file(e.Path, e.Mode, e.Size, e.content); err != nil {
			return err
		}
	}
	return nil
}

// slrus adds the segments of the SLRUs. The pages that a starting server reads are always there, zero where the source has none
// (TrimCLOG, TrimMultiXact).
func (b *builder) slrus(ctx context.Context) error {
	next := &b.c.Control.Copy
	for _, s := range pg.SLRUs() {
		var current uint32
		switch s {
		case pg.Xact:
			current = next.NextXID.XID() / pg.XactsPerPage
		case pg.MultiXactOffsets:
			current = next.NextMulti / b.major.MultiXactOffsetsPerPage()
		case pg.MultiXactMembers:
			current = uint32(next.NextMultiOffset / pg.MembersPerPage)
		case pg.CommitTs:
			if !b.c.Control.TrackCommitTimestamp {
				continue
			}
			current = next.NextXID.XID() / pg.CommitTsPerPage
		}
		segments, err := b.src.SLRUSegments(ctx, b.o.At, s)
		if err != nil {
			return err
		}
		hasCurrent := false
		for _, seg := range segments {
			if seg.Pages > pg.SLRUPagesPerSegment {
				return fmt.Errorf("segment %s of %s has %d pages: the stored metadata is inconsistent", pg.SLRUSegmentName(seg.Number), s, seg.Pages)
			}
			size := seg.Pages
			if seg.Number == current/pg.SLRUPagesPerSegment {
				hasCurrent = true
				size = max(size, current%pg.SLRUPagesPerSegment+1)
			}
			if err := b.slruSegment(s, seg, size); err != nil {
				return err
			}
		}
		if !hasCurrent {
			if err := b.slruSegment(s, SLRUSegment{Number: current / pg.SLRUPagesPerSegment}, current%pg.SLRUPagesPerSegment+1); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *builder) slruSegment(s pg.SLRU, seg SLRUSegment, pages uint32) error {
	key := pg.SLRUPage(s, seg.Number*pg.SLRUPagesPerSegment)
	c := &pageFile{src: b.src, fork: key.RelFork, first: key.Block, known: seg.Pages, at: b.o.At}
	return b.file(b.major.SLRUPath(s, seg.Number), fileMode, int64(pages)*pg.BlockSize, c)
}
