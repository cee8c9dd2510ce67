package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"everpage/wal/pg"
)

// PlanOptions name the node that is to follow a server.
type PlanOptions struct {
	Conninfo string
	Cluster  string
	Node     string

	Archives bool // the cluster has an object store, whose slot is advanced by SQL
	Imported bool // the history already has its base backup
	Kind     pg.ServerKind

	Connector Connector
}

// NeedState is the status of a prerequisite.
type NeedState string

// The states of a need.
const (
	Met     NeedState = "ok"
	Missing NeedState = "missing" // attach would fail
	Advised NeedState = "advised" // attach works, but see the reason
	Unknown NeedState = "unknown" // could not be seen with this role
)

// The names of the needs that other packages act on. A need for a setting has the setting's name.
const (
	NeedRole              = "role with REPLICATION and LOGIN"
	NeedPassword          = "password"
	NeedHBA               = "pg_hba.conf line for replication"
	NeedReplication       = "replication connection"
	NeedSQL               = "SQL connection"
	NeedBatching          = "batching" // only nodes of release 0.6 report it
	NeedGrants            = "grants for the configuration"
	NeedSubscribers       = "synchronous_commit of subscriptions"
	NeedImagesForStandbys = "full_page_writes for the standbys"
	NeedPageImages        = "full_page_writes on the primary" // of a standby
)

// Need is one prerequisite for following a server.
type Need struct {
	What  string    `json:"what"`
	State NeedState `json:"state"`
	Have  string    `json:"have,omitempty"`
	Want  string    `json:"want,omitempty"`
	Why   string    `json:"why,omitempty"`
	Fix   []string  `json:"fix,omitempty"` // SQL, or a line for pg_hba.conf

	SQLState string `json:"-"` // with which the server has refused a connection
}

// Plan lists the prerequisites for following a server, with their status.
type Plan struct {
	Where         string       `json:"where"`
	Role          string       `json:"role"`
	Slot          string       `json:"slot"`
	Server        Server       `json:"server"`         // possibly incomplete
	DatabaseBytes int64        `json:"database_bytes"` // expected size of the base backup; -1 if unknown
	Databases     int          `json:"databases"`
	Tablespaces   []Tablespace `json:"tablespaces,omitempty"`
	Needs         []Need       `json:"needs"`
}

// Preflight checks the prerequisites for following a server, without changing anything. It uses both a replication and
// an SQL connection, and reports checks that it could not perform as Unknown. It returns an error if neither connection
// succeeds.
func Preflight(ctx context.Context, o PlanOptions) (Plan, error) {
	return PreflightWithSlots(ctx, o, nil)
}

// PreflightWithSlots is like Preflight for a cluster that needs otherSlots in addition to this node's slot.
func PreflightWithSlots(ctx context.Context, o PlanOptions, otherSlots []string) (Plan, error) {
	slot, err := NodeSlot(o.Cluster, o.Node)
	if err != nil {
		return Plan{}, err
	}
	p := &Plan{Slot: slot, DatabaseBytes: -1}
	repl, replErr := o.Connector.Connect(ctx, o.Conninfo, Replication, o.Node)
	if errors.Is(replErr, ErrConninfo) {
		return Plan{}, replErr
	}
	if replErr == nil {
		defer repl.Close()
		p.Server, replErr = Identify(ctx, repl)
	}
	sql, sqlErr := o.Connector.Connect(ctx, o.Conninfo, SQL, o.Node)
	if sqlErr == nil {
		defer sql.Close()
	}
	if replErr != nil && sqlErr != nil {
		return Plan{}, bothRefused(replErr, sqlErr)
	}
	seen := repl
	if replErr != nil {
		seen = sql
		p.Server.Major, p.Server.Version = sql.major, sql.pgc.ParameterStatus("server_version")
		if err := p.Server.readBasics(ctx, sql); err != nil {
			return Plan{}, err
		}
		if err := p.Server.readSettings(ctx, sql); err != nil {
			return Plan{}, err
		}
	}
	p.Where, p.Role = seen.where, seen.user
	p.access(seen, replErr)
	standby := p.Server.InRecovery && o.Kind != pg.KindPrimary
	if standby {
		p.standby(ctx, sql, o)
	} else {
		p.source()
	}
	if sqlErr != nil {
		p.noSQL(sqlErr, o.Archives)
	}
	if err := p.room(ctx, sql, otherSlots); err != nil {
		return Plan{}, err
	}
	p.retention()
	if !standby { // cascading replication is asynchronous
		p.durability()
	}
	for _, check := range []func(context.Context, *Conn) error{p.subscriptions, p.standbysWithoutImages} {
		if err := check(ctx, sql); err != nil {
			return Plan{}, err
		}
	}
	if err := p.size(ctx, sql); err != nil {
		return Plan{}, err
	}
	if err := p.grants(ctx, sql); err != nil {
		return Plan{}, err
	}
	if o.Kind == pg.KindReplay { // the user does not configure it
		p.Needs = slices.DeleteFunc(p.Needs, func(n Need) bool { return n.State != Missing })
	}
	return *p, nil
}

// ManagedNeeds returns the needs that apply to a server of "everpage primary", which no node logs in to.
func ManagedNeeds(ctx context.Context, sql *Conn) ([]Need, error) {
	p := &Plan{}
	if err := p.Server.readSettings(ctx, sql); err != nil {
		return nil, err
	}
	p.pageImages()
	if err := p.standbysWithoutImages(ctx, sql); err != nil {
		return nil, err
	}
	return p.Needs, nil
}

func (p *Plan) add(n Need) { p.Needs = append(p.Needs, n) }

// bothRefused reports the failure of the SQL connection only if it has another cause.
func bothRefused(replErr, sqlErr error) error {
	if refusal, ok := errors.AsType[*ConnectError](sqlErr); ok && errors.Is(replErr, refusal.Kind) {
		return replErr
	}
	return errors.Join(replErr, sqlErr)
}

// noSQL says what is lost without an SQL connection.
func (p *Plan) noSQL(err error, archives bool) {
	effect := "without it, changes of the configuration are not captured, and slots are not monitored"
	if archives {
		effect = "without it, the slot that retains WAL for the object store never advances, and the primary's disk fills"
	}
	p.add(Need{What: NeedSQL, State: Advised, Why: effect + ": " + err.Error()})
}

// access: the role's attribute and the pg_hba.conf line.
func (p *Plan) access(c *Conn, replErr error) {
	role := Need{What: NeedRole, State: Met, Have: p.Role}
	hba := Need{What: NeedHBA, State: Met}
	switch {
	case replErr == nil:
	case errors.Is(replErr, ErrNoPrivilege):
		role.State, role.Why, role.Fix = Missing, replErr.Error(), []string{"ALTER ROLE " + quoteIdent(p.Role) + " REPLICATION;"}
	case errors.Is(replErr, ErrRole):
		role.State, role.Why, role.Fix = Missing, replErr.Error(), []string{"CREATE ROLE " + quoteIdent(p.Role) + " REPLICATION LOGIN PASSWORD '…';"}
	case errors.Is(replErr, ErrNoHBA):
		role.State = Unknown
		hba.State, hba.Why = Missing, replErr.Error()
		line, err := HBALine(p.Role, c.database, cmp.Or(RefusedAddress(replErr.Error()), "ADDRESS"))
		if err == nil { // otherwise replErr says why there is no line
			hba.Want, hba.Fix = line, []string{line, "SELECT pg_reload_conf();"}
		}
	default:
		role.State, hba.State = Unknown, Unknown
		p.add(Need{What: NeedReplication, State: Missing, Why: replErr.Error(), SQLState: sqlState(replErr)})
	}
	p.add(role)
	p.add(hba)
}

// source: what the server must be.
func (p *Plan) source() {
	n := Need{What: "a primary", State: Met, Have: "PostgreSQL " + p.Server.Version}
	if p.Server.InRecovery {
		n.State, n.Why = Missing, "the server is a standby: "+standbyHint
	}
	p.add(n)
	n = Need{What: "wal_level", State: Met, Have: p.Server.WALLevel, Want: "replica or logical"}
	if p.Server.WALLevel == "minimal" {
		n.State, n.Why, n.Fix = Missing, "some changes are not written to the WAL; changing it requires a server restart", []string{"ALTER SYSTEM SET wal_level = replica;"}
	}
	p.add(n)
	p.pageImages()
}

// pageImages: whether the server can repair a torn page.
func (p *Plan) pageImages() {
	n := Need{What: "full_page_writes", State: Met, Have: onOff(p.Server.FullPageWrites)}
	if !p.Server.FullPageWrites {
		n.State, n.Why = Advised, "base backups force full-page images while they run, so the import works; "+
			"a crash of this server itself may cause torn pages"
	}
	p.add(n)
}

// room: free walsenders and slots. While it attaches, a node uses two walsenders.
func (p *Plan) room(ctx context.Context, sql *Conn, otherSlots []string) error {
	wanted := []string{quoteLiteral(p.Slot)}
	for _, name := range otherSlots {
		if name != p.Slot {
			wanted = append(wanted, quoteLiteral(name))
		}
	}
	senders := Need{What: "max_wal_senders", State: Unknown, Have: strconv.Itoa(p.Server.MaxWALSenders)}
	slots := Need{What: "max_replication_slots", State: Unknown, Have: strconv.Itoa(p.Server.MaxReplicationSlots)}
	if sql == nil {
		senders.Why, slots.Why = "no SQL connection", "no SQL connection"
	} else {
		row, err := sql.row(ctx, `SELECT (SELECT count(*) FROM pg_stat_replication WHERE application_name IS DISTINCT FROM current_setting('application_name')),
			count(*), count(*) FILTER (WHERE slot_name IN (`+strings.Join(wanted, ", ")+`)) FROM pg_replication_slots`, 3)
		if err != nil {
			return fmt.Errorf("%s: %w", sql.where, serverError(err))
		}
		var used [3]int
		for i := range used {
			if used[i], err = strconv.Atoi(string(row[i])); err != nil {
				return fmt.Errorf("%s: count of walsenders and slots: %w", sql.where, err)
			}
		}
		enough(&senders, p.Server.MaxWALSenders, used[0]+2, "ALTER SYSTEM SET max_wal_senders = ")
		enough(&slots, p.Server.MaxReplicationSlots, used[1]+len(wanted)-used[2], "ALTER SYSTEM SET max_replication_slots = ")
	}
	p.add(senders)
	p.add(slots)
	return nil
}

func enough(n *Need, have, want int, fix string) {
	n.State, n.Want = Met, strconv.Itoa(want)
	if have < want {
		n.State, n.Why, n.Fix = Missing, "too few are free; changing it requires a server restart", []string{fix + strconv.Itoa(max(want, 10)) + ";"}
	}
}

// retention: how much WAL the server keeps for a node that is away.
func (p *Plan) retention() {
	n := Need{What: "max_slot_wal_keep_size", State: Met, Have: pg.PrettySize(p.Server.MaxSlotWALKeepSize)}
	if p.Server.MaxSlotWALKeepSize < 0 {
		n.Have, n.State, n.Why = "-1 (no limit)", Advised, "while a node is down, its slot retains WAL until the server's disk is full. Limit it to the space available for pg_wal"
		n.Fix = []string{"ALTER SYSTEM SET max_slot_wal_keep_size = '64GB';", "SELECT pg_reload_conf();"}
	} else if p.Server.MaxSlotWALKeepSize < 1<<30 {
		n.State, n.Why = Advised, "a node that falls further behind loses its slot, "+
			"and its WAL has a gap unless another node or the object store has that WAL"
	}
	p.add(n)
	if t := p.Server.IdleSlotTimeout; t != "" && t != "0" {
		p.add(Need{What: "idle_replication_slot_timeout", State: Advised, Have: t, Want: "0", Why: "a node that is down for longer loses its slot"})
	}
}

// durability: whether commits wait for a standby.
func (p *Plan) durability() {
	n := Need{What: "synchronous_standby_names", State: Met, Have: p.Server.SynchronousNames}
	if p.Server.SynchronousNames == "" {
		n.Have, n.State, n.Why = "empty", Advised, "commits do not wait for a node, so the most recent ones are lost if the primary's disk is lost. "+
			"Name nodes in it only once several of them are streaming: commits hang while too few of the named ones are up"
	}
	p.add(n)
}

// standbysWithoutImages: whether a physical standby streams WAL with which it cannot repair a torn page. Nodes and the tools
// that only copy WAL replay none.
func (p *Plan) standbysWithoutImages(ctx context.Context, sql *Conn) error {
	if sql == nil || p.Server.FullPageWrites || p.Server.InRecovery {
		return nil
	}
	rows, err := sql.rows(ctx, `SELECT application_name FROM pg_stat_replication WHERE replay_lsn IS NOT NULL AND NOT EXISTS (
		SELECT FROM pg_replication_slots WHERE active_pid = pid AND (slot_type = 'logical' OR slot_name ~ '^everpage_'))
		AND application_name !~ '^everpage ' ORDER BY 1`)
	if err != nil {
		return fmt.Errorf("%s: standbys: %w", sql.where, serverError(err))
	}
	var names []string
	for _, row := range rows {
		names = append(names, pg.Text(string(row[0])))
	}
	if len(names) > 0 {
		p.add(Need{What: NeedImagesForStandbys, State: Advised, Have: "off for " + strings.Join(names, ", "), Why: "a crash of a standby may tear its pages"})
	}
	return nil
}

// subscriptions: whether the server tells publishers that it has rows which no standby has yet. They never send those again.
func (p *Plan) subscriptions(ctx context.Context, sql *Conn) error {
	if sql == nil {
		return nil
	}
	rows, err := sql.rows(ctx, `SELECT datname, subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
		WHERE subenabled AND lower(subsynccommit) IN ('off', 'local', 'false', 'no', '0') ORDER BY 1, 2`)
	if sqlState(err) == codeInsufficient { // the catalog is public unless somebody has revoked that
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s: subscriptions: %w", sql.where, serverError(err))
	}
	n := Need{What: NeedSubscribers, State: Advised}
	var names []string
	for _, row := range rows {
		database, name := quoteIdent(string(row[0])), quoteIdent(string(row[1]))
		names = append(names, pg.Text(name+" in database "+database))
		n.Fix = append(n.Fix, pg.Text("ALTER SUBSCRIPTION "+name+" SET (synchronous_commit = on);"))
	}
	if len(names) == 0 {
		return nil
	}
	n.Have = strings.Join(names, ", ")
	n.Why = "a subscription that commits asynchronously confirms rows to its publisher before the nodes have them, so a take-over can lose them for good"
	p.add(n)
	return nil
}

// size: what the base backup carries.
func (p *Plan) size(ctx context.Context, sql *Conn) error {
	n := Need{What: "disk for the base backup", State: Unknown, Why: "grant pg_read_all_stats to see it", Fix: []string{"GRANT pg_read_all_stats TO " + quoteIdent(p.Role) + ";"}}
	if sql != nil {
		ctx, cancel := context.WithTimeout(ctx, backupStartTimeout) // the server examines every file
		defer cancel()
		row, err := sql.row(ctx, `SELECT count(*), bool_and(seen), sum(CASE WHEN seen THEN pg_database_size(oid) END)::bigint FROM (SELECT oid,
			has_database_privilege(oid, 'CONNECT') OR pg_has_role('pg_read_all_stats', 'USAGE') AS seen FROM pg_database) d`, 3)
		if err != nil {
			return fmt.Errorf("%s: database sizes: %w", sql.where, serverError(err))
		}
		if p.Databases, err = strconv.Atoi(string(row[0])); err != nil {
			return fmt.Errorf("%s: database sizes: %w", sql.where, err)
		}
		if string(row[1]) == "t" {
			if p.DatabaseBytes, err = strconv.ParseInt(string(row[2]), 10, 64); err != nil {
				return fmt.Errorf("%s: database sizes: %w", sql.where, err)
			}
			n = Need{What: n.What, State: Met, Want: pg.PrettySize(p.DatabaseBytes), Why: "in addition to the WAL of the retention period"}
		}
		rows, err := sql.rows(ctx, `SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global') ORDER BY oid`)
		if err != nil {
			return fmt.Errorf("%s: tablespaces: %w", sql.where, serverError(err))
		}
		for _, row := range rows {
			oid, err := strconv.ParseUint(string(row[0]), 10, 32)
			if err != nil {
				return fmt.Errorf("%s: tablespaces: %w", sql.where, err)
			}
			p.Tablespaces = append(p.Tablespaces, Tablespace{Oid: pg.Oid(oid), Location: string(row[1])})
		}
	}
	p.add(n)
	return nil
}

func onOff(b bool) string {
	if b {
		return "on"
	}
	return "off"
}
