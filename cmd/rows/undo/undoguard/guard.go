package undoguard

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/internal/ancestry"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file generates the guard: PL/pgSQL that runs on the server, and needs no connection to Everpage. The commit means
// that of the newest transaction to undo.

// evidence is why a server is believed to have a commit. The guard leaves it in evidenceSetting.
type evidence string

const (
	inWAL        evidence = "wal"       // the server's pg_wal has the commit record
	descendant   evidence = "descended" // the server forked after the commit, at a fork that Everpage made or followed
	sameAncestry evidence = "same"      // it has the ancestry of the commit, but could be a copy or have been set back
	noEvidence   evidence = "none"      // the role cannot read the ancestry
)

const evidenceSetting = "everpage.evidence"

// Guard generates the check that a server's own history contains some commits of one lineage.
type Guard struct {
	systemID    uint64
	segmentSize wal.SegmentSize
	xids        []uint64               // of the newest transactions, with their epochs
	newest      *rowchange.Transaction // a history that contains it contains the others
	timeline    pg.TimelineID          // of newest
	forks       []ancestry.Fork        // before newest
	lineage     []ancestry.Fork        // all forks of the lineage
	nextFork    pg.LSN                 // at which the lineage left that timeline; 0 if it has not
	followed    pg.TimelineID          // the present timeline of the lineage's primary; 0 for a branch
}

// New returns the guard for some transactions, which are in commit order. now is a state of their lineage after them.
func New(now *pageapi.ClusterState, transactions []*rowchange.Transaction) (*Guard, error) {
	forks, err := ancestry.Parse(now.TimelineHistory)
	if err != nil {
		return nil, err
	}
	control := &now.Cluster.Control
	g := &Guard{
		systemID: control.SystemID, segmentSize: wal.SegmentSize(control.WALSegmentSize),
		newest: transactions[len(transactions)-1], timeline: control.Copy.Timeline, forks: forks, lineage: forks,
	}
	if len(forks) == 0 || !forks[len(forks)-1].IsBranch() {
		g.followed = g.timeline
	}

	// If the lineage has forked since the commit, the first such fork names the timeline on which the commit lies.
	if i := slices.IndexFunc(forks, func(f ancestry.Fork) bool { return f.LSN >= g.newest.End }); i >= 0 {
		g.timeline, g.forks, g.nextFork = forks[i].Timeline, forks[:i], forks[i].LSN
	}

	// pg_xact_status takes 64-bit IDs. Each is found by its distance from the next ID to be assigned.
	next := control.Copy.NextXID
	const checked = 16
	for _, t := range slices.Backward(transactions[max(0, len(transactions)-checked):]) {
		g.xids = append(g.xids, uint64(next)-uint64(next.XID()-t.XID))
	}
	return g, nil
}

// notCommitted returns the RAISE statement for a server that lacks a commit.
func notCommitted(xid pg.TransactionID, why string) string {
	return sqlscript.Raise(fmt.Sprintf("transaction %d did not commit on this server: %s", xid, why),
		"Connect to the server or branch that ran the transaction, or to a copy that was made after it.")
}

// SQL returns PL/pgSQL statements that fail on a server which lacks the commits, and set evidenceSetting on any other.
// They check the system identifier, the database and the status of the newest transactions, and then run historyCheck.
//
// If database is 0, they may run in any. name is the database's name, for a hint.
func (g *Guard) SQL(database pg.Oid, name string) string {
	sql := fmt.Sprintf(`IF (SELECT system_identifier FROM pg_control_system()) <> '%d'::bigint THEN
    %s
END IF;
IF '%d'::oid NOT IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) THEN
    %s
END IF;
`, int64(g.systemID), sqlscript.Raise("this server has another system identifier than the one that ran the transaction", `Use "everpage rescue" to copy rows to another server.`),
		database, sqlscript.Raise("the transaction did not run in this database", "Connect to database "+name+"."))
	for _, xid := range g.xids { // the status is null once the server has frozen the transaction's rows
		sql += fmt.Sprintf(`IF (CASE WHEN pg_current_xact_id() > '%[1]d' THEN pg_xact_status('%[1]d') <> 'committed' ELSE true END) THEN
    %s
END IF;
`, xid, notCommitted(pg.TransactionID(xid), "it has no commit with that ID"))
	}
	var forks []string
	for _, f := range g.forks {
		forks = append(forks, session.Literal(fmt.Sprintf("%d %d %s", f.Timeline, uint64(f.LSN), f.Reason)))
	}
	return sql + strings.NewReplacer(
		"{end}", "'"+g.newest.End.String()+"'",
		"{timeline}", fmt.Sprint(g.timeline),
		"{next fork}", "'"+g.nextFork.String()+"'",
		"{followed}", fmt.Sprint(g.followed),
		"{record}", g.readRecord(),
		"{time}", fmt.Sprintf("decode('%x', 'hex')", binary.LittleEndian.AppendUint64(nil, uint64(g.newest.Time))),
		"{identified}", fmt.Sprint(!slices.ContainsFunc(g.forks, ancestry.Fork.Anonymous)),
		"{pattern}", session.Literal(ancestry.Pattern),
		"{forks}", "ARRAY["+strings.Join(forks, ", ")+"]::text[]",
		"{depth}", fmt.Sprint(len(forks)),
		"{too short}", notCommitted(g.newest.XID, "its WAL ends before the commit"),
		"{other record}", notCommitted(g.newest.XID, "its WAL has another record in place of the commit"),
		"{other ancestry}", notCommitted(g.newest.XID, "its history diverged before the commit"),
	).Replace(historyCheck)
}

// readAncestry sets the variable history to the text of the server's ancestry, or to null if that is unknown. It prefers
// the timeline history file, which not every role may read. Everpage's copies repeat that file in a setting, with which
// the variable must be initialized. The setting begins with the timeline that it describes, and is ignored on any other.
// Timeline 1 has no forks.
const readAncestry = `history := CASE WHEN timeline = 1 THEN '' WHEN starts_with(history, timeline || ';') THEN history END;
    BEGIN
        history := coalesce(encode(pg_read_binary_file('pg_wal/' || timeline_name || '.history', 0, 1 << 24, true), 'escape'), history);
    EXCEPTION WHEN insufficient_privilege THEN NULL;
    END;`

// nodeStreams tests whether a node of Everpage is streaming WAL from the server.
const nodeStreams = "EXISTS (SELECT FROM pg_replication_slots WHERE active AND slot_name ~ '^everpage_.+_')"

// historyCheck is a template, whose placeholders SQL fills. It fails if the server's WAL ends before the commit, and
// otherwise uses the best evidence that the role can read:
//
//   - The server is on the commit's timeline, and pg_wal has the segment. The record there must have the commit's time.
//   - The ancestry is readable, and no fork before the commit is anonymous. The server's first {depth} forks must be
//     those before the commit, and must lead to its timeline. If the server has left that timeline, at left_at, it must
//     have done so after the commit. That fork is known if Everpage made it, or if the lineage has it too.
//   - A node streams from the server. Among the servers with the primary's timeline number, that marks the one that
//     Everpage follows.
//
// In the query, m is the server's nth fork: the timeline that it left, its LSN, and its reason if Everpage made it.
const historyCheck = `DECLARE
    timeline_name text := left(pg_walfile_name(pg_current_wal_insert_lsn()), 8);
    timeline bigint := ('x' || timeline_name)::bit(32)::bigint;
    history text := current_setting('` + datadir.AncestrySetting + `', true);
    evidence text := '` + string(noEvidence) + `';
    commit_record bytea;
    forks text[];
    left_at pg_lsn;
    known_fork boolean;
BEGIN
    IF pg_current_wal_insert_lsn() < {end} THEN
        {too short}
    END IF;
    ` + readAncestry + `
    BEGIN
        commit_record := {record};
    EXCEPTION WHEN insufficient_privilege THEN NULL;
    END;
    IF timeline = {timeline} AND commit_record IS NOT NULL THEN
        evidence := '` + string(inWAL) + `';
    ELSIF history IS NOT NULL AND {identified} THEN
        SELECT coalesce(array_agg(concat(m[1], ' ', m[2]::pg_lsn - '0/0'::pg_lsn, ' ', m[3]) ORDER BY n) FILTER (WHERE n <= {depth}), '{}'),
            coalesce(min(m[1]::bigint) FILTER (WHERE n > {depth}), timeline), min(m[2]::pg_lsn) FILTER (WHERE n > {depth}),
            bool_or(m[3] IS NOT NULL OR m[2]::pg_lsn = {next fork}) FILTER (WHERE n = {depth} + 1)
        INTO forks, timeline, left_at, known_fork FROM regexp_matches(history, {pattern}, 'g') WITH ORDINALITY f (m, n);
        IF forks <> {forks} OR timeline <> {timeline} OR left_at < {end} THEN
            {other ancestry}
        END IF;
        evidence := CASE WHEN known_fork THEN '` + string(descendant) + `' WHEN commit_record IS NOT NULL THEN '` + string(inWAL) + `'
            ELSE '` + string(sameAncestry) + `' END;
    ELSIF timeline = {followed} AND ` + nodeStreams + ` THEN
        evidence := '` + string(sameAncestry) + `';
    END IF;
    IF evidence = '` + string(inWAL) + `' AND position({time} IN commit_record) = 0 THEN
        {other record}
    END IF;
    PERFORM set_config('` + evidenceSetting + `', evidence, true);
END;
`

// RequireEvidence returns a statement that fails if those of SQL have found no evidence at all. It is for scripts, which
// cannot wait for a probe.
func (g *Guard) RequireEvidence() string {
	return fmt.Sprintf("IF current_setting('%s') = '%s' THEN\n    %s\nEND IF;\n", evidenceSetting, noEvidence,
		sqlscript.Raise(fmt.Sprintf("cannot verify that transaction %d committed on this server", g.newest.XID),
			`Run the script as a superuser, or run "everpage undo" with --into and --apply.`))
}

// readRecord returns an expression for the start of the newest commit record in the server's pg_wal, without page
// headers. It includes the time of the commit, and is null if the segment is gone.
func (g *Guard) readRecord() string {
	const throughTime = 48 // the record's headers take at most 37 bytes
	var parts []string
	size := pg.LSN(g.segmentSize)
	for at, rest := g.newest.Start, pg.LSN(throughTime); rest > 0 && at < g.newest.End; {
		at = g.segmentSize.SkipHeader(at)
		n := min(rest, pg.BlockSize-at%pg.BlockSize)
		name := wal.Segment{Timeline: g.timeline, Number: g.segmentSize.Number(at)}.Name(g.segmentSize)
		parts = append(parts, fmt.Sprintf("pg_read_binary_file('pg_wal/%s', %d, %d, true)", name, uint64(at%size), uint64(n)))
		at, rest = at+n, rest-n
	}
	return strings.Join(parts, " || ")
}
