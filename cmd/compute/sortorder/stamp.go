package sortorder

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Stamp is the trial of the machine on which a clone or a branch has marked its indexes. From then on, every valid index
// has that machine's order. The stamp is the comment on the tablespace pg_global. So it is part of a branch's history
// and passes to its children, but is in no dump.
type Stamp struct {
	Trial
	Unchecked []string `json:"unchecked,omitempty"` // databases that accepted no connection
}

const stampPrefix = "everpage sort order: "

// A marked index is one that Everpage has made invalid, because it may be in another order than the machine's. REINDEX
// removes the mark. PostgreSQL leaves the same flags only while it drops an index concurrently, and they count only in a
// copy that has a stamp.
const (
	// Mark is the SET clause that marks a row of pg_index.
	Mark = "indisvalid = false, indcheckxmin = true"
	// SelectMarked returns the OIDs and names of the marked indexes of a database.
	SelectMarked = "SELECT indexrelid, indexrelid::regclass FROM pg_index WHERE " + markFlags + " ORDER BY 1"
	// Rebuild rebuilds the marked indexes of a database.
	Rebuild = "DO $$DECLARE i regclass; BEGIN FOR i IN SELECT indexrelid FROM pg_index WHERE " + markFlags +
		" LOOP EXECUTE 'REINDEX INDEX ' || i; END LOOP; END$$"
	// IsMarked is the condition on a row of pg_index, in a copy that may have no stamp. 1664 is pg_global.
	IsMarked = markFlags + " AND shobj_description(1664, 'pg_tablespace') ^@ '" + stampPrefix + "'"

	markFlags = "NOT indisvalid AND indcheckxmin"
)

// HasStamp reports whether the copy may have marked indexes.
func (r Record) HasStamp() bool { return r.Stamp.Timeline != 0 }

// MarkedEarlier is the reason for marks that a copy has inherited.
const MarkedEarlier = "the branch has data from a machine that may sort text differently"

// EffectOfMarks completes a sentence about marked indexes.
const EffectOfMarks = "queries do not use them, pg_dump omits them, ON CONFLICT and new foreign keys fail on them, and unique ones may accept duplicates"

// Stamp records this machine's order, once the indexes on all collations that differ are marked. findings are those of all
// databases but the unchecked ones. The session must be a superuser's.
func (s Server) Stamp(ctx context.Context, timeline pg.TimelineID, findings Findings, unchecked []string) error {
	candidates, err := s.Candidates(ctx) // for indexes and databases that are created later
	if err != nil {
		return err
	}
	trial, err := s.Try(ctx, candidates)
	if err != nil {
		return err
	}
	trial.Timeline = timeline
	unknown := map[Locale]bool{}
	for _, f := range findings {
		if f.Verdict == CannotTell { // its indexes are not marked
			unknown[f.Locale.canonical()] = true
		} else {
			trial.add(f.local)
		}
	}
	trial.Samples = slices.DeleteFunc(trial.Samples, func(s Sample) bool { return unknown[s.Locale.canonical()] })
	stamp := Stamp{Trial: trial}
	for _, name := range unchecked {
		stamp.Unchecked = append(stamp.Unchecked, pg.Text(name))
	}
	text, err := json.Marshal(stamp)
	if err != nil {
		return err
	}
	_, err = s.Query(ctx, "COMMENT ON TABLESPACE pg_global IS "+session.Literal(stampPrefix+string(text)))
	return err
}

// Unmark makes the marked indexes of a private clone's database valid, so that pg_dump writes them.
func Unmark(ctx context.Context, config *pgconn.Config) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return session.Exec(ctx, conn, "UPDATE pg_index SET indisvalid = true WHERE "+IsMarked)
}

// ReadStamp reads a copy's stamp from its pages.
func ReadStamp(ctx context.Context, catalogs *pgcatalog.Reader) (stamp Stamp, found bool, _ error) {
	rows, err := readAll(ctx, catalogs, pgShdescription, "classoid", "objoid", "description")
	if err != nil {
		return stamp, false, err
	}
	for _, row := range rows {
		text, ours := strings.CutPrefix(row[2], stampPrefix)
		if !ours || oidOf(row[0]) != pgTablespace || oidOf(row[1]) != globalTablespace {
			continue
		}
		if err := json.Unmarshal([]byte(text), &stamp); err != nil {
			return stamp, false, fmt.Errorf("could not read the comment on tablespace pg_global: %w", err)
		}
		return stamp, true, nil
	}
	return stamp, false, nil
}
