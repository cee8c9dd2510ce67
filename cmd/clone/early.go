package clone

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/fusefs"
	"everpage/wal/retry"
)

// A clone's processes take as long to load as its directory takes to be written. So the supervisor starts them early, while the clone is still being made.

// earlyFor is how long they may run without a keeper: the clone's maker may be dead. If it is only slow, the keeper starts them again.
const earlyFor = 10 * time.Second

// expect starts the processes of a clone that is being made. life is the supervisor's.
func (s *Supervisor) expect(life context.Context, draft *Clone) error {
	name := draft.Name
	defer s.home.lock(name)()
	if _, err := s.home.Get(name); !errors.Is(err, errUnfinished) { // the request comes too late
		return err
	}
	if old := s.takeEarly(name, nil); old != nil { // of a clone that had the name, and was not finished
		if err := s.home.endEarly(life, name, *old); err != nil {
			return err
		}
	}
	p, err := s.home.startEarly(draft, s.program)
	if err == nil {
		err = s.home.putProcesses(name, p)
	}
	if err != nil {
		return errors.Join(err, s.home.endEarly(life, name, p))
	}
	s.holdEarly(life, name, &p)
	return nil
}

// holdEarly keeps processes for the clone's keeper. It ends them if the clone is not finished in time.
func (s *Supervisor) holdEarly(life context.Context, name string, p *processes) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.early[name] = p
	s.running.Go(func() {
		if retry.Sleep(life, earlyFor) != nil {
			return
		}
		defer s.home.lock(name)()
		_, unfinished := s.keeper(life, name)
		if s.takeEarly(name, p) == nil || unfinished == nil {
			return
		}
		if err := s.home.endEarly(life, name, *p); err != nil {
			s.log.Warn("the processes of an unfinished clone can't be ended", "clone", name, "error", err)
		}
	})
}

// takeEarly hands over the processes that are held for a clone, if there are any. With only, it hands over no others than those.
func (s *Supervisor) takeEarly(name string, only *processes) *processes {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.early[name]
	if only != nil && p != only {
		return nil
	}
	delete(s.early, name)
	return p
}

// lock is held by whoever starts, ends or takes over the processes of a clone without a keeper. A clone that is gone needs none.
func (h Home) lock(name string) (unlock func()) {
	dir, err := os.Open(h.dir(name))
	if err != nil {
		return func() {}
	}
	_ = syscall.Flock(int(dir.Fd()), syscall.LOCK_EX)
	return func() { dir.Close() }
}

// startEarly starts a mount that waits for the overlay, and a server that waits at its first look at the mount. That needs a mount that nobody serves yet, which only
// root can make: an ordinary user's server is started later. After an error p has what was started.
func (h Home) startEarly(c *Clone, program string) (p processes, err error) {
	if os.Geteuid() != 0 {
		p.Mount, err = h.startMount(c.Name, program, nil, "--await")
		return p, err
	}
	connection, err := fusefs.Connect(h.mount(c.Name))
	if err != nil {
		return p, err
	}
	var mounting errgroup.Group
	mounting.Go(func() (err error) {
		defer connection.Close()
		p.Mount, err = h.startMount(c.Name, program, connection, "--await")
		return err
	})
	p.Server, err = h.startServer(c)
	err = errors.Join(err, mounting.Wait())
	return p, err
}

// endEarly ends the processes of a clone that nobody has used. The mount goes first, so that nothing waits for it.
func (h Home) endEarly(ctx context.Context, name string, p processes) error {
	p.Mount.kill()
	if err := fusefs.Abort(h.mount(name)); err != nil {
		return err
	}
	for _, one := range []*process{p.Server, p.Mount} {
		if one.alive() {
			if err := one.end(ctx, stopPatience, syscall.SIGQUIT); err != nil { // a killed server would leave its shared memory
				return err
			}
		}
		one.reap()
	}
	return nil
}

// removeUnfinished removes a clone that has no keeper, with its processes.
func (h Home) removeUnfinished(ctx context.Context, name string) error {
	defer h.lock(name)()
	p, _ := h.getProcesses(name) // only a power loss damages the file, and no process outlives that
	if err := h.endEarly(ctx, name, p); err != nil {
		return err
	}
	return h.removeFiles(name)
}
