package simpg

import (
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file answers the queries that depend on a server's state. It knows them by their whole text, so that a query
// which the product changes becomes unknown instead of getting a wrong answer. Everything here runs under the server's
// lock.

// handler answers one query. args are the parts that its pattern leaves open.
type handler struct {
	query  *regexp.Regexp
	answer func(c *session, args []string) (result, error)
}

// pattern matches a text regardless of the amount of white space. Each "…" is an argument.
func pattern(text string) *regexp.Regexp {
	expression := strings.Join(strings.Fields(regexp.QuoteMeta(text)), `\s+`)
	return regexp.MustCompile("^" + strings.ReplaceAll(expression, "…", "(.*)") + "$")
}

var replicationHandlers = []handler{
	{pattern("SHOW …"), (*session).show},
	{pattern("IDENTIFY_SYSTEM"), (*session).identifySystem},
	{pattern("TIMELINE_HISTORY …"), (*session).timelineHistory},
	{pattern("CREATE_REPLICATION_SLOT … PHYSICAL RESERVE_WAL"), (*session).createSlot},
	{pattern("READ_REPLICATION_SLOT …"), (*session).readSlot},
	{pattern("DROP_REPLICATION_SLOT …"), (*session).dropSlot},
}

var sqlHandlers = []handler{
	{pattern("SHOW …"), (*session).show},
	{pattern("SET search_path = pg_catalog"), (*session).set},
	{pattern("SET client_encoding = 'SQL_ASCII'"), (*session).set},
	{pattern("SET jit = off"), (*session).set},
	{pattern("SELECT pg_replication_slot_advance('…', '…')"), (*session).advanceSlot},
	{pattern("SELECT (extract(epoch FROM pg_conf_load_time() - '2000-01-01 00:00:00+00') * 1000000)::bigint"), (*session).loadTime},

	{pattern(`SELECT system_identifier, CASE WHEN pg_is_in_recovery() THEN '' ELSE pg_walfile_name(pg_current_wal_lsn()) END
		FROM pg_control_system()`), (*session).systemAndSegment},

	{pattern(`SELECT slot_name, slot_type = 'physical', active, active_pid, restart_lsn, wal_status, safe_wal_size, NULL,
		pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
			ELSE pg_current_wal_lsn() END, restart_lsn)
		FROM pg_replication_slots WHERE slot_name IN (…) ORDER BY slot_name COLLATE "C"`), (*session).listSlots},

	{pattern(`SELECT (SELECT count(*) FROM pg_stat_replication WHERE application_name IS DISTINCT FROM current_setting('application_name')),
		count(*), count(*) FILTER (WHERE slot_name IN (…)) FROM pg_replication_slots`), (*session).countSendersAndSlots},

	{pattern(`SELECT host(inet_server_addr()) || ' port ' || inet_server_port(),
		extract(epoch FROM pg_postmaster_start_time()), current_setting('synchronous_standby_names'),
		CASE WHEN pg_is_in_recovery() THEN '0/0' ELSE pg_current_wal_flush_lsn() END,
		EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep') OR NOT EXISTS (SELECT FROM pg_settings
			WHERE name = 'synchronous_commit' AND setting IN ('off', 'local') AND source IN ('configuration file', 'command line'))`),
		(*session).activity},

	{pattern(`SELECT application_name, slot_name, coalesce(flush_lsn, confirmed_flush_lsn, restart_lsn, '0/0')
		FROM pg_stat_replication LEFT JOIN pg_replication_slots ON active_pid = pid
		WHERE CASE WHEN state IS NULL THEN application_name !~ '^(everpage |pg_basebackup$)'
			ELSE state IN ('streaming', 'stopping') AND flush_lsn IS NOT NULL END`), (*session).listStandbys},

	{pattern(`SET search_path = pg_catalog;
		SELECT pg_current_wal_flush_lsn(), pg_current_wal_insert_lsn(), checkpoint_lsn, concat_ws(' ',
			system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8), pg_snapshot_xmax(pg_current_snapshot()),
			coalesce(nullif(oldest_active_xid::text, '0'), split_part(next_xid, ':', 2)), current_setting('wal_writer_delay'))
		FROM pg_control_system(), pg_control_checkpoint()`), (*session).walEnd},

	{pattern("SET search_path = pg_catalog; SELECT x FROM unnest('{…}'::xid8[]) x WHERE pg_xact_status(x) = 'committed'"),
		(*session).committed},
}

func (c *session) answer(query string) (result, error) {
	handlers := sqlHandlers
	if c.replication {
		handlers = replicationHandlers
	}
	for _, h := range handlers {
		if match := h.query.FindStringSubmatch(query); match != nil {
			return h.answer(c, match[1:])
		}
	}
	if recorded, ok := c.server.recording.Answers[query]; ok && !c.replication {
		return recorded, nil
	}
	return result{}, c.server.refuseUnknown(query)
}

func oneRow(values ...string) result {
	return result{Columns: len(values), Rows: [][]string{values}}
}

func (c *session) show(args []string) (result, error) {
	if args[0] == "synchronous_standby_names" {
		return oneRow(c.server.synchronousStandbyNames()), nil
	}
	value, ok := c.server.recording.Settings[args[0]]
	if !ok {
		return result{}, c.server.refuseUnknown("SHOW " + args[0])
	}
	return oneRow(value), nil
}

// set accepts settings on which no answer depends.
func (c *session) set([]string) (result, error) { return result{}, nil }

func (c *session) identifySystem([]string) (result, error) {
	w := &c.server.wal
	return oneRow(fmt.Sprint(w.systemID), fmt.Sprint(w.history.Timeline), w.end.String(), null), nil
}

func (c *session) systemAndSegment([]string) (result, error) {
	w := &c.server.wal
	segment := wal.Segment{Timeline: w.history.Timeline, Number: segmentSize.Number(w.end - 1)}
	return oneRow(fmt.Sprint(int64(w.systemID)), segment.Name(segmentSize)), nil
}

func (c *session) timelineHistory(args []string) (result, error) {
	var history wal.History
	if _, err := fmt.Sscan(args[0], &history.Timeline); err != nil {
		return result{}, c.server.refuseUnknown("TIMELINE_HISTORY " + args[0])
	}
	name := wal.HistoryName(history.Timeline)
	current := c.server.wal.history
	if history.Timeline < 2 || !current.Member(history.Timeline) {
		return result{}, sqlError(codeUndefinedFile, `could not open file "pg_wal/%s": No such file or directory`, name)
	}
	history.Parents = slices.DeleteFunc(slices.Clone(current.Parents), func(e wal.HistoryEntry) bool { return e.Timeline >= history.Timeline })
	return oneRow(name, string(history.Format())), nil
}

func (c *session) loadTime([]string) (result, error) {
	return oneRow(fmt.Sprint(int64(pg.TimestampOf(c.server.loaded)))), nil
}

func (c *session) countSendersAndSlots(args []string) (result, error) {
	s := c.server
	senders := 0
	for _, other := range s.sessions {
		if other.replication && other.name != c.name {
			senders++
		}
	}
	return oneRow(strconv.Itoa(senders), strconv.Itoa(len(s.slots)), strconv.Itoa(len(s.slotsIn(args[0])))), nil
}

func (c *session) activity([]string) (result, error) {
	s := c.server
	host, port, err := net.SplitHostPort(s.address)
	if err != nil {
		return result{}, err
	}
	started := fmt.Sprintf("%d.%06d", s.started.Unix(), s.started.Nanosecond()/1000)
	return oneRow(host+" port "+port, started, s.synchronousStandbyNames(), s.wal.end.String(), "t"), nil
}

func (c *session) listStandbys([]string) (result, error) {
	list := result{Columns: 3}
	for _, other := range c.server.sessions {
		if !other.isStandby() {
			continue
		}
		slot := null
		if other.slot != nil {
			slot = other.slot.name
		}
		list.Rows = append(list.Rows, []string{other.name, slot, other.flushed.String()})
	}
	return list, nil
}

// firstRunningXID returns the XID before which all transactions have ended. One that waits for standbys has not.
func (s *Server) firstRunningXID() pg.TransactionID {
	if len(s.waiting) > 0 {
		return s.waiting[0].XID
	}
	return s.last.XID + 1
}

func (c *session) walEnd([]string) (result, error) {
	s := c.server
	rest := fmt.Sprintf("%d %08X %d %d %s", int64(s.wal.systemID), s.wal.history.Timeline,
		s.firstRunningXID(), s.control.Copy.OldestActiveXID, s.recording.Settings["wal_writer_delay"])
	return oneRow(s.wal.end.String(), s.wal.next().String(), s.control.CheckPoint.String(), rest), nil
}

func (c *session) committed(args []string) (result, error) {
	list := result{Columns: 1}
	for text := range strings.SplitSeq(args[0], ",") {
		var xid pg.TransactionID
		if _, err := fmt.Sscan(text, &xid); err != nil {
			return result{}, c.server.refuseUnknown("pg_xact_status of " + text)
		}
		if xid > c.server.last.XID {
			return result{}, sqlError(codeInvalidValue, "transaction ID %d is in the future", xid)
		}
		if xid < c.server.firstRunningXID() {
			list.Rows = append(list.Rows, []string{text})
		}
	}
	return list, nil
}
