package sqlproxy

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/internal/hba"
	"everpage/wal/pg"
)

const hbaHint = "Start everpage sql with --hba FILE to use separate rules."

// Reading today's rules costs a connection to the primary. Clients without a password can cause only few of these:
// one a second, one for each refusalPause, and one for each login of another client.
const (
	rulesReused  = time.Second            // how old the rules may be that ask for a password
	refusalPause = 200 * time.Millisecond // before they are read again for a client that they refuse
)

// visit is a session whose role has logged in.
type visit struct {
	*session
	source *source
	want   wanted
	rules  *hba.Rules // of today
	role   rights.Role
	today  *present
	branch *Branch // whose past it reads; nil for a source

	// These are set by admitAt.
	moment   Moment
	then     *rights.State
	database rights.Database // as it was then
	watched  pg.Oid          // the database whose privileges then and today include; zero for a superuser
}

// logIn applies today's password and attributes, and rules of pg_hba.conf that were read after the client connected.
func (src *source) logIn(ctx context.Context, s *session, want wanted, connected time.Time) (v *visit, err error) {
	v = &visit{session: s, source: src, want: want}
	now := time.Now()
	if v.today, err = src.today(ctx, 0, now); err != nil {
		return nil, err
	}
	v.role, _ = v.today.Role(want.user)
	ruleSince := func(since time.Time) (scramOnly bool, err error) {
		if v.rules, err = src.rules(ctx, since); err != nil {
			return false, err
		}
		return v.passwordRule(ctx, want.database)
	}
	scramOnly, err := ruleSince(now.Add(-rulesReused))
	if err != nil { // newer rules may admit it
		select {
		case <-ctx.Done():
		case <-time.After(refusalPause):
			scramOnly, err = ruleSince(now)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := src.proxy.authenticate(s, src.name, want.user, v.role, scramOnly); err != nil {
		return nil, err
	}
	src.proxy.prefetch.Store(src)
	if scramOnly, err = ruleSince(connected); err != nil {
		return nil, err
	}
	if scramOnly && hasMD5(v.role) {
		return nil, fmt.Errorf("%w for user %q", errPassword, want.user)
	}
	if want.replication && !v.role.Replication && !v.role.Superuser {
		return nil, &refusal{code: codePrivilege, message: "must be superuser or replication role to take a base backup"}
	}
	return v, nil
}

// matches returns the lines that admit the session. One with replication=database needs a line for the database and one
// for physical replication, which is what it gets here.
func (v *visit) matches(ctx context.Context, rules *hba.Rules, roles *rights.State, database string) (lines []hba.Match, err error) {
	if rules == nil {
		return nil, nil
	}
	clients := []hba.Client{{
		Address: addressOf(v.conn), TLS: v.encrypted, Replication: v.want.replication, Database: database, Role: v.want.user,
		MemberOf: func(group string) bool { return roles.MemberOf(v.role.Oid, group) },
	}}
	if v.want.logical {
		clients = append(clients, clients[0])
		clients[1].Replication = false
	}
	for _, c := range clients {
		line, err := rules.Match(ctx, c)
		if err != nil {
			return nil, err
		}
		lines = append(lines, line)
	}
	return lines, nil
}

// passwordRule checks that today's rules admit the session to a database by a password.
func (v *visit) passwordRule(ctx context.Context, database string) (scramOnly bool, err error) {
	lines, err := v.matches(ctx, v.rules, v.today.State, database)
	for _, line := range lines {
		if err := line.ByPassword(); err != nil {
			return false, err
		}
		scramOnly = scramOnly || line.NeedsSCRAM()
	}
	return scramOnly, err
}

// admitAt checks that the role could make this connection at a moment, and reads the privileges that the session needs.
func (src *source) admitAt(ctx context.Context, v *visit, m Moment) (err error) {
	v.moment = m
	if v.then, err = src.rightsAt(ctx, m, 0); err != nil {
		return err
	}
	past, existed := v.then.Role(v.role.Name)
	switch {
	case !existed:
		return &TargetError{fmt.Errorf("role %q did not exist at the target", v.role.Name), "Connect as a role that existed at that time."}
	case past.Oid != v.role.Oid:
		return &TargetError{fmt.Errorf("role %q was dropped and re-created after the target", v.role.Name), "Connect as a role that has existed since that time."}
	case !past.CanLogin:
		return &refusal{code: codeAuthorization, message: fmt.Sprintf("role %q was not permitted to log in at the target", v.role.Name)}
	case v.want.replication && !past.Replication && !past.Superuser:
		return &refusal{code: codePrivilege, message: fmt.Sprintf("role %q was neither a superuser nor a replication role at the target", v.role.Name)}
	}
	if err := src.admittedThen(ctx, v); err != nil {
		return err
	}
	if v.want.replication {
		return nil
	}
	if err := v.findDatabase(ctx); err != nil || past.Superuser && v.role.Superuser {
		return err
	}
	v.watched = v.database.Oid
	var both errgroup.Group // each reading scans the database's catalogs
	both.Go(func() (err error) {
		v.then, err = src.rightsAt(ctx, m, v.watched)
		return err
	})
	both.Go(func() (err error) {
		v.today, err = src.today(ctx, v.watched, time.Now())
		return err
	})
	return both.Wait()
}

// admittedThen applies the pg_hba.conf of the moment. It decides about admission only: the method is today's, like the
// password. A reload writes no WAL, so rules that take effect exactly at the moment's LSN may be younger than the moment.
// Those before them count as well.
func (src *source) admittedThen(ctx context.Context, v *visit) error {
	if v.branch != nil { // the primary's pg_hba.conf does not apply
		return nil
	}
	var refused error
	for _, lsn := range []pg.LSN{v.moment.LSN, v.moment.LSN - 1} {
		m := Moment{Branch: v.moment.Branch, LSN: lsn}
		rules, err := src.caches.pastRules.get(place{m.Branch, m.LSN}, func() (*hba.Rules, error) { return src.HBA(ctx, m) })
		if err != nil {
			return cmp.Or(refused, err)
		}
		if _, err = v.matches(ctx, rules, v.then, v.want.database); err == nil {
			return nil
		}
		refused = &refusal{codeAuthorization, "at the target: " + err.Error(), hbaHint}
	}
	return refused
}

// findDatabase finds the database by the name that it had then. It may have been renamed or dropped since.
func (v *visit) findDatabase(ctx context.Context) (err error) {
	var existed bool
	if v.database, existed = v.then.Database(v.want.database); !existed {
		return &refusal{code: codeNoDatabase, message: fmt.Sprintf("database %q does not exist", v.want.database)}
	}
	now, exists := v.today.DatabaseByOid(v.database.Oid)
	if !v.database.AllowConnections || exists && !now.AllowConnections {
		return &refusal{code: codeClosed, message: fmt.Sprintf("database %q is not currently accepting connections", v.want.database)}
	}
	if exists && now.Name != v.database.Name {
		_, err = v.passwordRule(ctx, now.Name)
	}
	return err
}

// demand describes the server for the session. A role that has lost nothing gets the moment as it was.
func (v *visit) demand() (d Demand, notes []string) {
	d = Demand{Moment: v.moment, Role: v.role.Name, Database: v.database.Name}
	if v.branch != nil {
		d.Account = v.branch.Account
		d.Untrusted = v.branch.Restricted
	}
	if v.today.mayHaveLost(v.role.Oid, v.then) {
		r := v.today.restriction(v.then)
		d.Restrict = r.SQL
		if r.SQL != "" {
			notes = append([]string{"privileges were revoked after the target: ownership, privileges and policies are limited to those that still apply"}, r.Notes...)
		}
	}
	return d, notes
}
