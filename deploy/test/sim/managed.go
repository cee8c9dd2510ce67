package sim

// This file has a source whose primary "everpage primary" runs: its events, its checks, and the little that an operator does.

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// managed has the agents of a source. Only the script's goroutine uses the fields before mu.
type managed struct {
	source    *source
	hosts     []*agentHost
	processes sync.WaitGroup
	protected atomic.Pointer[agentServer] // see protect; any goroutine may use it

	// mayBeRefused is true if commits or pages may have been only on the holder, since the cluster last healed.
	mayBeRefused bool
	refusedSince time.Time // while there is no holder
	followed     int       // take-overs

	// See managedlosses.go for these.
	handedOver  pg.TimelineID          // of the server before the first directory, which stays down
	undelivered map[*simpg.Commit]bool // they precede a recovery since the cluster last healed
	lost        map[*simpg.Commit]bool // they need not survive

	mu          sync.Mutex
	directories []*directory // all that were written, oldest first
	forced      []string     // the IDs of the script's orders that accept the loss of commits
}

// manage starts agents, and hands the primary over to them.
func (w *world) manage(a *arguments) {
	s := a.source()
	m := &managed{source: s, handedOver: s.primary().Timeline(), undelivered: map[*simpg.Commit]bool{}, lost: map[*simpg.Commit]bool{}}
	for i := range a.number(a.option("agents", "2")) {
		ip := fmt.Sprintf("127.79.%d.%d", slices.Index(w.sources, s)+1, i+1)
		m.hosts = append(m.hosts, &agentHost{managed: m, name: fmt.Sprint("agent", i+1), ip: ip})
	}
	s.managed = m
	m.restart()
	w.must(tell(w, s.name, pb.AdminServiceClient.HandOver, &pb.HandOverRequest{Force: true}))
	old := s.primary()
	old.BeginShutdown()
	for !old.IsDelivered() {
		time.Sleep(10 * time.Millisecond)
	}
	old.stop()
	w.heal()
}

// managed reads the option source=NAME.
func (a *arguments) managed() *managed {
	m := a.source().managed
	if m == nil {
		a.w.failf("the last event requires manage")
	}
	return m
}

// hostsNamed takes agent1 and so on, holder, spares, or agents for all.
func (m *managed) hostsNamed(name string) []*agentHost {
	isHolder := func(h *agentHost) bool { return h.runningServer() != nil }
	return slices.DeleteFunc(slices.Clone(m.hosts), func(h *agentHost) bool {
		switch name {
		case "agents":
			return false
		case "holder":
			return !isHolder(h)
		case "spares":
			return isHolder(h)
		}
		return h.name != name
	})
}

func isAgentName(name string) bool {
	return name == "holder" || name == "spares" || strings.HasPrefix(name, "agent")
}

func eachAgent(action func(*agentHost)) func(*world, *arguments) {
	return func(_ *world, a *arguments) {
		m := a.managed()
		for _, h := range m.hostsNamed(a.next()) {
			action(h)
		}
	}
}

func (w *world) drift(a *arguments) {
	percent := a.number(a.option("by", "10"))
	eachAgent(func(h *agentHost) { h.slowBy.Store(int64(percent)) })(w, a)
}

// restart mends the machines, and starts the agents that do not run.
func (m *managed) restart() {
	for _, h := range m.hosts {
		h.slowBy.Store(0)
		h.endHangs()
		h.thaw()
		h.start()
	}
}

func (m *managed) startDue() {
	for _, h := range m.hosts {
		if h.startDue {
			h.start()
		}
	}
}

func (m *managed) close() {
	m.protected.Store(nil)
	for _, h := range m.hosts {
		h.crash()
	}
}

// orderFailover is "everpage history fail-over". It does not wait.
func (w *world) orderFailover(a *arguments) error {
	m := a.managed()
	order := &pb.FailoverOrder{Id: rand.Text(), Force: a.flag("force")}
	var err error
	order.To, err = m.successorNamed(a.option("to", ""))
	if err != nil {
		return err
	}
	if a.flag("target") {
		_, at, err := m.source.newestReadable()
		if err != nil {
			return err
		}
		order.Branch, order.Lsn = at.Branch, uint64(at.LSN)
	}
	if order.Force || order.Lsn != 0 {
		m.mu.Lock()
		m.forced = append(m.forced, order.Id)
		m.mu.Unlock()
	}
	return m.order(order)
}

func (m *managed) order(order *pb.FailoverOrder) error {
	return tell(m.source.w, m.source.name, pb.AdminServiceClient.OrderFailover, &pb.OrderFailoverRequest{Order: order})
}

func (m *managed) isForced(order string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Contains(m.forced, order)
}

func (m *managed) add(d *directory) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.directories = append(m.directories, d)
}

func (m *managed) allDirectories() []*directory {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.directories)
}

// allowRefusal records that the holder alone may have something. m may be nil.
func (m *managed) allowRefusal() {
	if m != nil {
		m.mayBeRefused = true
	}
}

func (m *managed) view() (view *pb.PrimaryView, err error) {
	err = m.source.w.command(m.source.name, func(ctx context.Context, client *pageapi.Client) error {
		view, err = client.WatchPrimary(ctx, &pb.WatchPrimaryRequest{})
		return err
	})
	return view, err
}

// settle is a part of heal. It returns nil once the nodes follow a holder's server.
func (m *managed) settle() error {
	m.restart()
	view, err := m.view()
	if err != nil {
		return err
	}
	if err := m.restartForgotten(view); err != nil {
		return err
	}
	if err := m.overrideRefusal(view); err != nil {
		return err
	}
	i := slices.IndexFunc(m.allDirectories(), func(d *directory) bool { return d.id == view.Followed })
	if view.Holder == nil || view.Order != nil || i < 0 {
		return fmt.Errorf("no agent runs the primary: %v", view)
	}
	followed := m.allDirectories()[i]
	followed.successor.followed.Store(true)
	m.check()
	m.source.current.Store(followed.successor)
	return nil
}

// restartForgotten follows the advice of doctor for an agent that has reported only after a recovery had ended without it.
func (m *managed) restartForgotten(view *pb.PrimaryView) error {
	for _, spare := range view.Spares {
		if spare.Forgotten {
			m.hostsNamed(spare.Name)[0].terminateServer()
			return fmt.Errorf("%s runs a forgotten server", spare.Name)
		}
	}
	return nil
}

// overrideRefusal forces a failover after a lasting refusal that the faults justify. It returns nil if it did nothing.
func (m *managed) overrideRefusal(view *pb.PrimaryView) error {
	const patience = 90 * time.Second
	switch {
	case view.Holder != nil || view.Refusal == "":
		m.refusedSince = time.Time{}
	case m.refusedSince.IsZero():
		m.refusedSince = time.Now()
	case m.mayBeRefused && time.Since(m.refusedSince) > patience && view.Order == nil:
		m.source.w.log.Info("SIM overriding a refusal", "refusal", view.Refusal)
		m.excuseUncopied()
		return errors.Join(errors.New(view.Refusal), m.order(&pb.FailoverOrder{Id: rand.Text(), Force: true}))
	}
	return nil
}

// confirmRecovery is "everpage history resume". It gives up what only the awaited machines have.
func (w *world) confirmRecovery(a *arguments) error {
	m := a.managed()
	view, err := m.view()
	if err != nil {
		return err
	}
	for _, d := range m.allDirectories() {
		if slices.Contains(view.Awaited, d.host.name) {
			d.isGone = true
		}
	}
	m.excuseUndeliverable()
	return tell(w, m.source.name, pb.AdminServiceClient.ConfirmRecovery, &pb.ConfirmRecoveryRequest{})
}

// member returns a running node of the quorum, if there is one.
func (m *managed) member() []*machine {
	w := m.source.w
	status, _ := w.status(m.source.name) // the event then does not apply
	for _, node := range w.machinesIn(running) {
		if strings.Contains(status.GetPrimary().GetSetting(), strconv.Quote(node.name)) {
			return []*machine{node}
		}
	}
	return nil
}

// printQuorum prints the nodes for which commits wait.
func (w *world) printQuorum(a *arguments) []string {
	status, err := w.status(a.managed().source.name)
	w.must(err)
	return []string{fmt.Sprintf("quorum: %s; changes: %t", status.Primary.Setting, status.Primary.QuorumChanges)}
}

// awaitCommit requires that a server that admits clients confirms a new commit in time.
func (w *world) awaitCommit(a *arguments) {
	m := a.managed()
	limit := a.duration(a.next())
	began := time.Now()
	isNew := func(c *simpg.Commit) bool { return c.Time.After(began) && m.isServed(c) }
	for !slices.ContainsFunc(m.confirmed(), isNew) {
		if time.Since(began) > limit {
			view, err := m.view()
			w.failf("no commit is confirmed within %s: %v, %v", limit, view, err)
		}
		m.startDue()
		time.Sleep(time.Second)
	}
	w.log.Info("SIM commit is confirmed", "after", time.Since(began), "limit", limit)
}

// confirmed returns the commits that have waited for nodes, and have returned to their clients.
func (m *managed) confirmed() []*simpg.Commit {
	return m.source.ledger.commits(func(c *simpg.Commit) bool {
		standbys, _ := c.Acknowledged()
		return len(standbys) > 0
	})
}

// check runs after each event. It makes the newest successor that was followed the primary, and requires that all confirmed
// commits are one history, but for those that an administrator has given up.
func (m *managed) check() {
	s := m.source
	var forced []*directory
	for _, d := range m.allDirectories() {
		if !d.successor.followed.Load() {
			continue
		}
		if d.replaced == nil {
			d.replaced = s.current.Swap(d.successor)
			m.followed++
			if d.forced || len(m.lost) > 0 { // otherwise the history has no gap
				s.ledger.fork(d.restore.Last)
			}
			s.w.log.Info("SIM successor is followed", "id", d.id, "timeline", d.timeline, "after", describe(d.restore.Last))
		}
		if d.forced {
			forced = append(forced, d)
		}
	}
	confirmed := slices.DeleteFunc(m.confirmed(), func(c *simpg.Commit) bool {
		isGivenUp := func(d *directory) bool { return c.Timeline < d.timeline && !descends(d.restore.Last, c) }
		return m.lost[c] || slices.ContainsFunc(forced, isGivenUp)
	})
	if len(confirmed) == 0 {
		return
	}
	newest := slices.MaxFunc(confirmed, func(a, b *simpg.Commit) int { return a.Number - b.Number })
	history := map[*simpg.Commit]bool{}
	for c := newest; c != nil; c = c.Parent {
		history[c] = true
	}
	for _, c := range confirmed {
		if !history[c] {
			s.w.failf("%s and %s were both confirmed, but no history has both", describe(c), describe(newest))
		}
	}
}

// descends reports whether a commit is another one, or follows it.
func descends(c, ancestor *simpg.Commit) bool {
	for c.Number > ancestor.Number {
		c = c.Parent
	}
	return c == ancestor
}

// checkSoleAnswer requires that no other server answers when one has just confirmed a commit. It may run in any goroutine.
func (m *managed) checkSoleAnswer(c *simpg.Commit) {
	for _, d := range m.allDirectories() {
		if d.timeline < c.Timeline && d.successor.followed.Load() && d.answers.Load() && !d.mayLag.Load() {
			m.source.w.failf("a node has acknowledged %s while %s still answers on timeline %d", describe(c), d.host.name, d.timeline)
		}
	}
}

// checkRemoval requires that a directory with confirmed commits has a successor. It may run in any goroutine.
func (m *managed) checkRemoval(d *directory) {
	hasConfirmed := slices.ContainsFunc(m.confirmed(), func(c *simpg.Commit) bool { return c.Timeline == d.timeline })
	isSuccessor := func(other *directory) bool { return other.timeline > d.timeline }
	if hasConfirmed && !slices.ContainsFunc(m.allDirectories(), isSuccessor) {
		m.source.w.failf("%s deletes the directory of timeline %d, which has no successor", d.host.name, d.timeline)
	}
}

// printRefusal prints why no agent may take over.
func (w *world) printRefusal(a *arguments) []string {
	view, err := a.managed().view()
	w.must(err)
	return []string{fmt.Sprintf("has a holder: %t; refusal: %s", view.Holder != nil, cmp.Or(withoutVariables(view.Refusal), "none"))}
}

// printAgents prints who holds the lock, and how many take-overs the nodes have followed.
func (w *world) printAgents(a *arguments) []string {
	m := a.managed()
	view, err := m.view()
	w.must(err)
	return []string{fmt.Sprintf("take-overs: %d; has a holder: %t", m.followed, view.Holder != nil)}
}
