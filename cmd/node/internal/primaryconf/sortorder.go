package primaryconf

import (
	"context"
	"time"

	"everpage/cmd/compute/inquiry"
	"everpage/cmd/compute/sortorder"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// sortTrial is the last trial of a server's sort order.
type sortTrial struct {
	of       loadedFiles
	result   string           // encoded
	position inquiry.Position // of the server, soon after the trial; zero until it is needed
}

// reports returns the server's report with the trial that applies since the server loaded its files.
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
	trial, err := new(inquiry.Trials).Try(ctx, conn, pg.TimestampOf(time.Now()))
	if err != nil {
		return ""
	}
	return trial
}
