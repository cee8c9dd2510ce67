package stream

// This file tells whether a server can afford a session that stays open and polls it many times a second.

import (
	"context"
	"errors"
	"fmt"
	"strconv"
)

// spareSessions is how many further connections every limit must allow. The nodes' other work needs short sessions, as for
// advancing the hold slot, and so do the server's own clients.
const spareSessions = 8

// pollingQuery returns how many more connections the limits of the server, the role and the database allow, and whether
// the server logs each statement. Any role sees the user and the database of all sessions.
const pollingQuery = `SELECT least(
		current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
			- coalesce(current_setting('reserved_connections', true)::int, 0) - (SELECT count(datid) FROM pg_stat_activity),
		(SELECT rolconnlimit - (SELECT count(*) FROM pg_stat_activity WHERE usename = rolname)
			FROM pg_roles WHERE rolname = session_user AND rolconnlimit >= 0),
		(SELECT datconnlimit - (SELECT count(*) FROM pg_stat_activity WHERE datid = d.oid)
			FROM pg_database d WHERE datname = current_database() AND datconnlimit >= 0)),
	current_setting('log_statement') = 'all' OR current_setting('log_duration')::bool
		OR current_setting('log_min_duration_statement') = '0'`

// CheckPolling fails if keeping this SQL session open could lock others out, or if polling in it would flood the log.
//
// Deprecated: Nodes keep no such session.
func (c *Conn) CheckPolling(ctx context.Context) error {
	row, err := c.row(ctx, "SET search_path = pg_catalog; "+pollingQuery, 2)
	if err != nil {
		return fmt.Errorf("%s: %w", c.where, err)
	}
	spare, err := strconv.Atoi(string(row[0]))
	if err != nil {
		return fmt.Errorf("%s: spare connections: %w", c.where, err)
	}
	if spare < spareSessions {
		return fmt.Errorf("the connection limits of the server, role or database leave fewer than %d connections", spareSessions)
	}
	if string(row[1]) == "t" {
		return errors.New("the server logs each statement of this role")
	}
	return nil
}
