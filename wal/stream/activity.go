package stream

import (
	"context"
	"fmt"

	"everpage/wal/pg"
)

// Activity is what any role can see of a running server and its standbys.
type Activity struct {
	Backend          string // the address at which the server accepted the connection; empty for a Unix-domain socket
	Started          string // when the postmaster started, which tells two servers apart
	Flushed          pg.LSN // 0 on a standby
	SynchronousNames string
	CommitsWait      bool // false if the server turns synchronous_commit down, and no session is seen waiting
	Standbys         []Standby
}

// Standby is a replication client that may be able to acknowledge commits.
type Standby struct {
	Name    string // application_name
	Slot    string // empty if it uses none
	Flushed pg.LSN // 0 if unknown
}

// standbysQuery falls back on the slot's position, because state and flush_lsn require pg_read_all_stats.
const standbysQuery = `SELECT application_name, slot_name, coalesce(flush_lsn, confirmed_flush_lsn, restart_lsn, '0/0')
	FROM pg_stat_replication LEFT JOIN pg_replication_slots ON active_pid = pid
	WHERE CASE WHEN state IS NULL THEN application_name !~ '^(everpage |pg_basebackup$)'
		ELSE state IN ('streaming', 'stopping') AND flush_lsn IS NOT NULL END`

// ReadActivity reads a server's activity over an SQL connection of its own.
func (via Connector) ReadActivity(ctx context.Context, conninfo string, id ServerIdentity) (a Activity, _ error) {
	c, err := via.ConnectOne(ctx, conninfo, SQL, "everpage activity", id)
	if err != nil {
		return a, err
	}
	defer c.Close()
	row, err := c.row(ctx, `SELECT host(inet_server_addr()) || ' port ' || inet_server_port(),
		extract(epoch FROM pg_postmaster_start_time()), current_setting('synchronous_standby_names'),
		CASE WHEN pg_is_in_recovery() THEN '0/0' ELSE pg_current_wal_flush_lsn() END,
		EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep') OR NOT EXISTS (SELECT FROM pg_settings
			WHERE name = 'synchronous_commit' AND setting IN ('off', 'local') AND source IN ('configuration file', 'command line'))`, 5)
	if err != nil {
		return a, fmt.Errorf("%s: %w", c.where, err)
	}
	a.Backend, a.Started, a.SynchronousNames = string(row[0]), string(row[1]), string(row[2])
	if c.cascades(id) {
		a.SynchronousNames = ""
	}
	a.CommitsWait = string(row[4]) == "t"
	if a.Flushed, err = pg.ParseLSN(string(row[3])); err != nil {
		return a, err
	}
	rows, err := c.rows(ctx, standbysQuery)
	if err != nil {
		return a, fmt.Errorf("%s: standbys: %w", c.where, err)
	}
	for _, row := range rows {
		if len(row) != 3 {
			return a, errShortRow
		}
		flushed, err := pg.ParseLSN(string(row[2]))
		if err != nil {
			return a, err
		}
		a.Standbys = append(a.Standbys, Standby{string(row[0]), string(row[1]), flushed})
	}
	return a, nil
}
