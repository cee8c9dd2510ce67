package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"everpage/pageapi/datadir"
)

// DefaultMaxServers is how many shared clones may run at once.
const DefaultMaxServers = 50

const (
	// keptPerServer bounds the clones of a role, running or stopped, as a multiple of the limit of servers.
	keptPerServer = 2
	// addWait bounds how long a session may take to make room and create a clone, unless a copy is making progress.
	addWait = 5 * time.Minute
	// turnWait is how long others wait for that creation, which takes longer if the nodes of its source do not respond.
	turnWait = 5 * time.Second
	// startWait is how long a server that does not answer is taken to be starting.
	startWait = time.Minute
	probeWait = 10 * time.Second
)

var errRetired = errors.New("the clone is no longer shared")

func (p *Pool) maxServers() int { return cmp.Or(p.MaxServers, DefaultMaxServers) }

// checkShare refuses a role another server unless it uses fewer than there are left without sessions. So one role keeps
// half of the servers busy at most, the next one half of the rest, and so on. The caller holds p.mu.
func (p *Pool) checkShare(role string) error {
	held := 0
	for _, roles := range p.users {
		if roles[role] > 0 {
			held++
		}
	}
	if held > 0 && held >= p.maxServers()-len(p.users) {
		return fmt.Errorf("role %q has sessions on %d servers, and the remaining ones are reserved for other roles: end some sessions, or raise --max-servers", role, held)
	}
	return nil
}

// use counts a session of a role on a clone.
func (p *Pool) use(name, role string) (release func(), err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.retired[name] {
		return nil, errRetired
	}
	if p.users[name][role] == 0 {
		if err := p.checkShare(role); err != nil {
			return nil, err
		}
	}
	if p.users[name] == nil {
		p.users[name] = map[string]int{}
	}
	p.users[name][role]++
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.users[name][role]--; p.users[name][role] == 0 {
			delete(p.users[name], role)
		}
		if len(p.users[name]) == 0 {
			delete(p.users, name)
		}
	}), nil
}

// add creates a clone within the limits. Counting and creating happen under one lock, for all processes of the home.
// A slow creation goes on without the lock, and only this process counts it then.
func (p *Pool) add(ctx context.Context, v variant, d Demand) (c *Clone, release func(), err error) {
	p.adding.Lock()
	lock, err := lockShared(p.Home)
	if err != nil {
		p.adding.Unlock()
		return nil, nil, err
	}
	unlock := sync.OnceFunc(func() {
		lock.Close()
		p.adding.Unlock()
	})
	defer unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := time.AfterFunc(addWait, func() { cancel(context.DeadlineExceeded) })
	defer timeout.Stop()
	if err := p.makeRoom(ctx, d.user()); err != nil {
		return nil, nil, err
	}
	p.creating.Add(1)
	defer p.creating.Add(-1)
	defer time.AfterFunc(turnWait, unlock).Stop()
	r := p.Like
	r.At, r.Time, r.Kind, r.Supervisor = d.At, d.Last, KindShared, p.Supervisor
	r.Progress = func(datadir.Progress) { timeout.Reset(addWait) }
	if d.Untrusted {
		r.Isolation = SandboxMandatory
	}
	err = errTaken
	for n := 1; errors.Is(err, errTaken); n++ {
		r.Name = v.prefix() + strconv.Itoa(n)
		c, err = Create(ctx, d.Pages, p.Home, r)
	}
	if err != nil {
		return nil, nil, err
	}
	p.mu.Lock()
	delete(p.retired, c.Name) // an earlier one had the name
	p.mu.Unlock()
	if err = putSharing(p.Home, c.Name, sharing{Role: d.user()}); err == nil {
		release, err = p.use(c.Name, d.user())
	}
	if err != nil {
		return nil, nil, errors.Join(err, p.Supervisor.Remove(ctx, c.Name))
	}
	return c, release, nil
}

// lockShared takes a lock that is held until the file is closed.
func lockShared(h Home) (*os.File, error) {
	if err := h.make(); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(string(h), ".shared.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for err = syscall.EINTR; errors.Is(err, syscall.EINTR); {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("could not lock %s: %w", f.Name(), err), f.Close())
	}
	return f, nil
}

// makeRoom sees to it that one more server may run. It ends idle ones, first the oldest of the role that has the most.
func (p *Pool) makeRoom(ctx context.Context, role string) error {
	creating := int(p.creating.Load()) // first, so that one that is finished meanwhile is not missed
	all, err := p.shared()
	if err != nil {
		return err
	}
	maker, made := map[string]string{}, map[string]int{}
	for _, c := range all {
		maker[c.Name] = readSharing(p.Home, c.Name).Role
		made[maker[c.Name]]++
	}
	p.mu.Lock()
	maps.DeleteFunc(p.retired, func(name string, _ bool) bool { _, exists := maker[name]; return !exists })
	err = p.checkShare(role)
	p.mu.Unlock()
	if err != nil {
		return err
	}
	if made[role] >= keptPerServer*p.maxServers() {
		return fmt.Errorf(`role %q has %d clones, which are kept for 24 hours because sessions wrote to them: delete some with "everpage clone rm"`, role, made[role])
	}
	running := slices.DeleteFunc(all, func(c *Clone) bool { return c.Stopped })
	slices.SortFunc(running, func(a, b *Clone) int {
		return cmp.Or(cmp.Compare(made[maker[b.Name]], made[maker[a.Name]]), a.Created.Compare(b.Created))
	})
	excess := len(running) + creating + 1 - p.maxServers()
	for i := 0; i < len(running) && excess > 0; i++ {
		if p.evict(ctx, running[i]) {
			excess--
		}
	}
	if excess > 0 {
		return fmt.Errorf("all %d servers are in use: try again later, or raise --max-servers", p.maxServers())
	}
	return nil
}

// evict ends the server of a clone without sessions. The clone is removed if nobody wrote to it. Otherwise it is only
// stopped, and can be kept until its day is over.
func (p *Pool) evict(ctx context.Context, c *Clone) (ended bool) {
	if p.Home.checkNotFollowed(c.Name) != nil {
		return false
	}
	p.mu.Lock()
	busy, retired := p.users[c.Name] != nil, p.retired[c.Name]
	p.retired[c.Name] = retired || !busy
	p.mu.Unlock()
	if busy {
		return false
	}
	sessions, written, err := probe(ctx, p.Home, c)
	switch {
	case sessions || (err != nil && time.Since(c.Created) < startWait): // those of another process
		p.mu.Lock()
		defer p.mu.Unlock()
		p.retired[c.Name] = retired
		return false
	case written || err != nil:
		_, err = p.Supervisor.Stop(ctx, c.Name)
	default:
		err = p.Supervisor.Remove(ctx, c.Name)
	}
	_, gone := errors.AsType[*NotFoundError](err)
	return err == nil || gone
}

// probe asks a server whether it has other sessions, and whether any has written.
func probe(ctx context.Context, h Home, c *Clone) (sessions, written bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	row, err := h.queryRow(ctx, c, untouched(h, c).writtenQuery()+
		", EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid())")
	if err != nil {
		return false, false, err
	}
	return row[1] == "t", row[0] == "t", nil
}
