package clone

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"everpage/cmd/compute/clone/internal/sandbox"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

// Supervisor keeps an account's clones running. Its clients talk to it over a Unix socket that only the account can open.
type Supervisor struct {
	home    Home
	program string
	log     *slog.Logger

	mu      sync.Mutex
	keepers map[string]*keeper
	running sync.WaitGroup
}

// idle is how long a supervisor stays that has no clones.
const idle = time.Minute

// Supervise runs the supervisor of a home until ctx ends, or with untilIdle until there has been no clone for a while.
// program is this binary, which mounts. ready is called once clients can connect. The clones go on without a supervisor,
// and the next one finds them.
func Supervise(ctx context.Context, home Home, program string, untilIdle bool, ready func(), log *slog.Logger) error {
	if err := home.make(); err != nil {
		return err
	}
	lock, err := home.lockSupervisor(ctx, !untilIdle)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := os.Remove(home.control()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	listener, err := net.Listen("unix", home.control())
	if err != nil {
		return err
	}
	if err := os.Chmod(home.control(), 0o600); err != nil {
		return errors.Join(err, listener.Close())
	}
	ready()
	ctx, cancel := context.WithCancel(ctx)
	s := &Supervisor{home: home, program: program, log: log, keepers: map[string]*keeper{}}
	defer s.running.Wait()
	defer cancel()
	names, err := home.names()
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	for _, name := range names {
		if _, err := s.keeper(ctx, name); err != nil {
			if errors.Is(err, errUnfinished) {
				err = errors.Join(err, endProcesses(ctx, home, name))
			}
			log.Warn("could not adopt clone", "clone", name, "error", err)
		}
	}
	server := &http.Server{Handler: s.handler(ctx), ReadHeaderTimeout: 10 * time.Second}
	s.running.Go(func() {
		if untilIdle {
			s.waitIdle(ctx)
		} else {
			<-ctx.Done()
		}
		short, end := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer end()
		_ = server.Shutdown(short)
	})
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// waitIdle returns when ctx ends, or when there has been no clone for a while.
func (s *Supervisor) waitIdle(ctx context.Context) {
	for retry.Sleep(ctx, idle) == nil {
		if names, err := s.home.names(); err == nil && len(names) == 0 {
			return
		}
	}
}

// keeper finds the keeper of a clone, or begins to keep it.
func (s *Supervisor) keeper(ctx context.Context, name string) (*keeper, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if k := s.keepers[name]; k != nil {
		return k, nil
	}
	c, err := s.home.Get(name)
	if err != nil {
		return nil, err
	}
	k := newKeeper(s.home, c, s.program, s.log)
	s.keepers[name] = k
	s.running.Go(func() {
		defer close(k.ended)
		k.run(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.keepers, name)
	})
	return k, nil
}

// protocol is raised when clones get something that an earlier supervisor would ignore. 1: phases and the sandbox. 2: sources.
// 3: writers. 4: mounted restores, disk limits and the queries for features. 5: the check of the sort order.
// 6: damaged pages. 7: partial copies. 8: limits that change, or that a primary keeps. 9: overlay format 4.
const protocol = 9

// answer is what the supervisor says to its clients.
type answer struct {
	Protocol int     `json:"protocol"`
	Clones   []State `json:"clones,omitempty"`
	Error    string  `json:"error,omitempty"`
	NotFound string  `json:"not_found,omitempty"` // the clone that there isn't
}

func (s *Supervisor) handler(life context.Context) http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, fn func(ctx context.Context, r *http.Request) ([]State, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithCancel(r.Context())
			defer cancel()
			defer context.AfterFunc(life, cancel)()
			a := answer{Protocol: protocol}
			var err error
			if a.Clones, err = fn(ctx, r); err != nil {
				a.Error = err.Error()
				if missing, ok := errors.AsType[*NotFoundError](err); ok {
					a.NotFound = missing.Name
				}
			}
			_ = json.NewEncoder(w).Encode(a)
		})
	}
	handle("GET /protocol", func(context.Context, *http.Request) ([]State, error) { return nil, nil })
	handle("GET /features/"+string(mounting), func(context.Context, *http.Request) ([]State, error) { return nil, CanMount() })
	handle("GET /features/"+string(isolating), func(ctx context.Context, _ *http.Request) ([]State, error) { return nil, canIsolate(ctx) })
	handle("GET /features/"+string(confining), func(context.Context, *http.Request) ([]State, error) { return nil, sandbox.CanConfine() })
	handle("GET /clones", func(context.Context, *http.Request) ([]State, error) { return s.list(life) })
	for _, v := range []verb{start, stop, hydrate, keep, allow, remove, unmount, abandon, salvage} {
		handle("POST /clones/{name}/"+string(v), func(ctx context.Context, r *http.Request) ([]State, error) {
			k, err := s.keeper(life, r.PathValue("name"))
			if err != nil {
				return nil, err
			}
			asked := request{verb: v}
			if v == allow {
				if err := json.NewDecoder(r.Body).Decode(&asked.paths); err != nil {
					return nil, err
				}
			}
			if err := k.submit(ctx, asked); err != nil {
				return nil, err
			}
			return []State{k.tell(v != start)}, nil
		})
	}
	return mux
}

func (s *Supervisor) list(life context.Context) ([]State, error) {
	names, err := s.home.names()
	if err != nil {
		return nil, err
	}
	states := make([]State, 0, len(names))
	for _, name := range names {
		k, err := s.keeper(life, name)
		if err != nil {
			states = append(states, State{Clone: &Clone{Name: name}, State: Unfinished, Problem: err.Error(), Bytes: disk.Used(s.home.data(name))})
			continue
		}
		if state := k.tell(true); state.Kind() != KindRestore {
			states = append(states, state)
		}
	}
	return states, nil
}
