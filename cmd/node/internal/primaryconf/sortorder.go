package primaryconf

import (
	"context"
	"slices"

	"everpage/cmd/sortorder"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// sortTrial is the last trial of a server's sort order.
type sortTrial struct {
	of         loadedFiles
	candidates []sortorder.Candidate
	result     sortorder.Trial
	position   pg.LSN // of the server, soon after the trial; 0 until it is needed
}

// update repeats the trial if the server has restarted or reloaded, or uses other locales. A role that may not read the
// catalogs gets a trial without samples. The connection's client encoding must be SQL_ASCII.
func (t *sortTrial) update(ctx context.Context, conn *stream.Conn, of loadedFiles) error {
	if _, err := conn.Query(ctx, "SET search_path = pg_catalog"); err != nil {
		return err
	}
	server := sortorder.Server{Major: conn.Major(), Query: conn.Query}
	candidates, err := server.Candidates(ctx)
	if err != nil && !sortorder.Refused(err) {
		return err
	}
	if of == t.of && slices.Equal(candidates, t.candidates) {
		return nil
	}
	if _, err := conn.Query(ctx, "SET jit = off"); err != nil {
		return err
	}
	result, err := server.Try(ctx, candidates)
	if err != nil {
		return err
	}
	*t = sortTrial{of: of, candidates: candidates, result: result}
	return nil
}

// reports returns the server's report with the trial that applies since the server loaded its files. Releases before 0.6
// ignore the trial there.
//
// A promoted standby has loaded its files while another server was still building the indexes. So after a failover that
// is the stored trial, and fromNow is a report with the new one. Otherwise fromNow is nil.
func reports(stored, current []byte, trial sortorder.Trial) (sinceLoad, fromNow []byte) {
	report := pg.ParseReport(current)
	report.SortOrder = trial.Encode()
	withNew := report.Format()
	report.SortOrder = pg.ParseReport(stored).SortOrder
	if report.SortOrder == "" || sortorder.Decode(report.SortOrder).Timeline == trial.Timeline {
		return withNew, nil
	}
	return report.Format(), withNew
}

// TrySortOrder returns the encoded trial of a server that is about to be attached. It is empty if the server cannot be
// asked, which the preflight checks report.
func TrySortOrder(ctx context.Context, via stream.Connector, conninfo string) string {
	ctx, cancel := context.WithTimeout(ctx, filesWait)
	defer cancel()
	conn, err := via.Connect(ctx, conninfo, stream.SQL, "everpage configuration")
	if err != nil {
		return ""
	}
	defer conn.Close()
	if _, err := conn.Query(ctx, "SET client_encoding = 'SQL_ASCII'"); err != nil {
		return ""
	}
	var t sortTrial
	if err := t.update(ctx, conn, loadedFiles{}); err != nil {
		return ""
	}
	return t.result.Encode()
}
