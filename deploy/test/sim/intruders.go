package sim

// This file has the events that start a node which must not take part: one that has forgotten its cluster, and a copy of
// one that runs. Both need a cluster without other faults, because only its heartbeat gives them away.

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node"
	"everpage/deploy/test/storetest"
)

// intruderLimit is how long an intruder may run before it gives up.
const intruderLimit = 45 * time.Second

// intrude runs a node without --join until it exits, or for intruderLimit. It must not change the backup. whileUp is
// called if the node comes up.
func (m *machine) intrude(whileUp func()) error {
	cfg := m.configure(m.w.settings)
	cfg.Logger = m.w.log.With("at", "intruder")
	cfg.OpenStore = func(context.Context, string) (store.Store, error) {
		return &storetest.Faulty{Store: m.w.bucket.objects, Decide: func(operation, name string) storetest.Fault {
			if (operation == "put" || operation == "delete") && !strings.HasPrefix(name, "probe/examine-") {
				m.w.failf("an intruder has changed the object store: %s %s", operation, name)
			}
			return storetest.Fault{Delay: storeLatency}
		}}, nil
	}
	ctx, cancel := context.WithCancel(m.w.ctx)
	defer cancel()
	limit := time.AfterFunc(intruderLimit, cancel)
	defer limit.Stop()
	err := node.Run(ctx, cfg, func(ctx context.Context, _ node.Running) error {
		whileUp()
		<-ctx.Done()
		return nil
	})
	cfg.Logger.Info("SIM node exited", "error", err)
	m.w.must(os.RemoveAll(m.data))
	return err
}

// startEmpty replaces the disk of one of at least three nodes, and starts that without --join. With an object store it
// must refuse. Without one it founds a cluster, which clients that name it first must ignore. The disk stays lost.
func (w *world) startEmpty(a *arguments) {
	m := a.machine()
	if m.current() != running || len(w.machinesIn(running)) < 3 {
		return
	}
	m.loseDisk()
	named := append([]*machine{m}, w.machinesIn(running)...)
	empty := &machine{w: w, name: m.name, ip: m.ip, data: w.newDir(m.name)}
	err := empty.intrude(func() {
		if w.bucket != nil {
			w.failf("%s has founded a second cluster", m.name)
		}
		for _, s := range w.sources {
			s.checkThrough(named)
		}
	})
	if w.bucket == nil {
		w.must(err)
	} else if !errors.Is(err, backup.ErrTaken) || !strings.Contains(err.Error(), "--join") {
		w.failf("%s does not say how to join: %v", m.name, err)
	}
}

// checkThrough requires that a new client of some machines can soon read all that is owed.
func (s *source) checkThrough(machines []*machine) {
	client := s.w.newClient(s.name, machines...)
	defer client.Close()
	s.w.await("reading beside another cluster", intruderLimit/2, func() error {
		list, err := fetchLineages(s.w.ctx, client)
		if err != nil {
			return err
		}
		if len(list) == 0 {
			s.w.failf("a client was told that source %s has no history", s.name)
		}
		return s.checkDebts(client, list, s.ledger.owed())
	})
}

// secondInstance starts a fresh copy of the only node on another machine. The copy must exit.
func (w *world) secondInstance(*arguments) {
	w.requireBucket()
	members := w.machinesIn(running, stopped)
	if len(members) != 1 || !members[0].isUp() {
		return
	}
	second := &machine{w: w, name: members[0].name, ip: "127.77.3.9", data: w.newDir("second")}
	w.must(copyDisk(second.data, members[0].data))
	err := second.intrude(func() {})
	// It is merely outdated if the original writes a root first.
	if err == nil || (!errors.Is(err, backup.ErrSecondInstance) && !strings.Contains(err.Error(), "newer than this cluster's state")) {
		w.failf("the second instance has not refused to run: %v", err)
	}
}
