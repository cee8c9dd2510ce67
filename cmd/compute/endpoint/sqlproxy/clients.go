package sqlproxy

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/wal/pg"
)

const (
	maxStrangers = 1000 // connections that have not logged in yet
	maxSessions  = 1000
)

func addressOf(conn net.Conn) netip.Addr {
	address, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
	return address.Addr().Unmap()
}

// strangers are the connections that have not logged in yet, oldest first.
type strangers struct {
	mu   sync.Mutex
	list []stranger
}

type stranger struct {
	conn    net.Conn
	address netip.Addr
}

// add makes room, if there is none, by closing the oldest connection of the address that has the most.
func (s *strangers) add(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.list) >= maxStrangers {
		counts, most := map[netip.Addr]int{}, 0
		for _, c := range s.list {
			counts[c.address]++
			most = max(most, counts[c.address])
		}
		i := slices.IndexFunc(s.list, func(c stranger) bool { return counts[c.address] == most })
		s.list[i].conn.Close()
		s.list = slices.Delete(s.list, i, i+1)
	}
	s.list = append(s.list, stranger{conn, addressOf(conn)})
}

func (s *strangers) remove(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = slices.DeleteFunc(s.list, func(c stranger) bool { return c.conn == conn })
}

// sessionCounts counts the sessions of this proxy, at all moments together. Roles and databases count for their source.
type sessionCounts struct {
	mu     sync.Mutex
	counts map[counter]int
}

type counter struct {
	kind   counterKind
	source string
	oid    pg.Oid
}

type counterKind int

const (
	allSessions  counterKind = iota
	roleSessions             // replication included
	roleConnections
	databaseConnections
)

// raise increments counters until lower is called. The caller holds the lock.
func (s *sessionCounts) raise(counters ...counter) (lower func()) {
	if s.counts == nil {
		s.counts = map[counter]int{}
	}
	for _, c := range counters {
		s.counts[c]++
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, c := range counters {
			if s.counts[c]--; s.counts[c] == 0 {
				delete(s.counts, c)
			}
		}
	}
}

// enter admits a session if its role has fewer than there are free places. So one role gets half of them at most, the
// next one half of the rest, and so on.
func (s *sessionCounts) enter(source string, role rights.Role) (leave func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all, own := counter{kind: allSessions}, counter{roleSessions, source, role.Oid}
	if s.counts[own] >= maxSessions-s.counts[all] {
		return nil, &refusal{code: codeTooMany, message: fmt.Sprintf("role %q has %d sessions, and the remaining ones are reserved for other roles", role.Name, s.counts[own])}
	}
	return s.raise(all, own), nil
}

// connect applies the connection limits of the role and the database, those of then and those of today.
func (s *sessionCounts) connect(v *visit) (disconnect func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	role, database := counter{roleConnections, v.source.name, v.role.Oid}, counter{databaseConnections, v.source.name, v.database.Oid}
	reached := func(c counter, limit int) bool { return limit >= 0 && s.counts[c] >= limit }
	for _, state := range []*rights.State{v.today.State, v.then} {
		d, exists := state.DatabaseByOid(v.database.Oid)
		switch r := state.Roles[v.role.Oid]; {
		case r.Superuser:
		case reached(role, r.ConnectionLimit):
			return nil, &refusal{code: codeTooMany, message: fmt.Sprintf("too many connections for role %q", v.role.Name)}
		case exists && reached(database, d.ConnectionLimit):
			return nil, &refusal{code: codeTooMany, message: fmt.Sprintf("too many connections for database %q", v.database.Name)}
		}
	}
	return s.raise(role, database), nil
}
