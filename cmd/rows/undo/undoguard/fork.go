package undoguard

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/ancestry"
	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file finds where a server left the history of a lineage. An undo is planned from that history up to a position,
// now, and takes later writes and earlier undos into account. A copy that has the transactions may have forked before
// now, and then lacks some of those.

// sharedSetting carries the result of findFork out of its PL/pgSQL block.
const sharedSetting = "everpage.shared_until"

// findFork returns statements that set sharedSetting to the first fork that only the server or only a lineage has, or
// to now if that is earlier or the role cannot read the server's ancestry.
//
// The query lays the two lists of forks side by side. m is a fork of the server, with its LSN in m[2] and its reason in
// m[3]; lsn and reason are those of the lineage's fork. The shorter list is padded with NULL. The result is the least
// LSN in any pair that differs. An anonymous fork is compared only by its LSN. readAncestry sets history to the text of
// the server's ancestry, or to NULL if the role cannot read it.
func findFork(lineage []ancestry.Fork, now pg.LSN) string {
	var lsns, reasons []string
	for _, f := range lineage {
		reason := session.Literal(f.Reason)
		if f.Anonymous() {
			reason = "NULL"
		}
		lsns, reasons = append(lsns, session.Literal(f.LSN.String())), append(reasons, reason)
	}
	return fmt.Sprintf(`DECLARE
    timeline_name text := left(pg_walfile_name(pg_current_wal_insert_lsn()), 8);
    timeline bigint := ('x' || timeline_name)::bit(32)::bigint;
    history text := current_setting('%s', true);
BEGIN
    %s
    PERFORM set_config('%s', least(min(m[2]::pg_lsn), min(lsn), '%s')::text, true)
    FROM ROWS FROM (regexp_matches(history, %s, 'g'), unnest(ARRAY[%s]::pg_lsn[]), unnest(ARRAY[%s]::text[])) f (m, lsn, reason)
    WHERE history IS NOT NULL AND (m[2]::pg_lsn IS DISTINCT FROM lsn OR concat(m[3]) <> reason);
END;
`, datadir.AncestrySetting, readAncestry, sharedSetting, now, session.Literal(ancestry.Pattern), strings.Join(lsns, ", "), strings.Join(reasons, ", "))
}

// SharedUntil returns the last LSN, up to now, at which a server had the history of now's lineage.
func SharedUntil(ctx context.Context, pages *pageapi.Client, now pageapi.Position, conn *pgconn.PgConn) (pg.LSN, error) {
	state, err := pages.State(ctx, now)
	if err != nil {
		return 0, err
	}
	forks, err := ancestry.Parse(state.TimelineHistory)
	if err != nil {
		return 0, err
	}
	// The session will be idle while the undo is planned, and must not time out.
	if err := session.Exec(ctx, conn, "SET idle_session_timeout = 0; BEGIN; SET LOCAL standard_conforming_strings = on"); err != nil {
		return 0, err
	}
	results, err := conn.Exec(ctx, "SET LOCAL search_path = pg_catalog;\n"+sqlscript.Do(findFork(forks, now.LSN))+"; SHOW "+sharedSetting+"; COMMIT").ReadAll()
	if err != nil {
		return 0, err
	}
	return pg.ParseLSN(string(results[len(results)-2].Rows[0][0]))
}

// RequireHistoryUntil returns statements that fail on a server which forked before an LSN.
func (g *Guard) RequireHistoryUntil(now pg.LSN) string {
	return findFork(g.lineage, now) + fmt.Sprintf("IF current_setting('%s')::pg_lsn < '%s' THEN\n    %s\nEND IF;\n", sharedSetting, now,
		sqlscript.Raise("this server forked before the script was written, and lacks later changes that the script relies on",
			`Run "everpage undo" with --into and --apply.`))
}
