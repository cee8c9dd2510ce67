package rpc

import "context"

// Hosted is a source that the cluster has given to this node. While it starts, it has neither Services nor a Failure.
type Hosted struct {
	Name     string
	Services *Services
	Failure  error // why it has stopped
	run      *run
}

// Hosted lists the sources that this node should run: the default source, even if it is unused, and then the others by
// name. It takes no lock of any source.
func (s *Server) Hosted() []Hosted {
	state := s.cluster.State()
	hosted := func(name, id string) Hosted {
		x := s.hosted.get(id)
		return Hosted{name, x.services, x.failure, x.run}
	}
	list := []Hosted{hosted(state.SourceName(), "")}
	for _, source := range state.Sources {
		if source.Host(s.cluster.ID()) != nil && !source.Purging() {
			list = append(list, hosted(source.Name, source.ID))
		}
	}
	return list
}

// maxInspectors bounds the goroutines that a source which hangs can hold up.
const maxInspectors = 64

// Inspect calls look for all running sources at once, and returns the results by name. Sources that do not respond before
// ctx ends are missing, so one that hangs does not hide the others.
func Inspect[T any](ctx context.Context, sources []Hosted, look func(*Services) T) map[string]T {
	type result struct {
		name  string
		value T
	}
	results, pending := make(chan result, len(sources)), 0
	for _, h := range sources {
		if h.Services == nil || h.Services.inspectors.Load() >= maxInspectors || !h.run.hold() {
			continue
		}
		pending++
		h.Services.inspectors.Add(1)
		go func() {
			defer h.run.holders.Done()
			defer h.Services.inspectors.Add(-1)
			results <- result{h.Name, look(h.Services)}
		}()
	}
	found := make(map[string]T, pending)
	for range pending {
		select {
		case r := <-results:
			found[r.name] = r.value
		case <-ctx.Done():
			return found
		}
	}
	return found
}
