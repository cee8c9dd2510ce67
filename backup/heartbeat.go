package backup

// This file writes and finds heartbeats. The leader of the cluster that owns a store shows that it is running by
// replacing a small object with one of another name. An observer only looks for a new name, so no clocks are compared.
//
// In a versioned bucket each deletion leaves a marker, which every listing of that prefix has to pass. Heartbeats are
// therefore numbered, and a range of numbers, a generation, has a prefix of its own. An index object names the current
// generation, and nobody lists the past ones. The names, all in owner/, are:
//
//	heartbeat-index-GENERATION-RANDOM
//	heartbeat-gGENERATION-NUMBER-CLUSTER-RANDOM
//	heartbeat-CLUSTER-RANDOM    a plain heartbeat of release 0.5, which is only read
//	heartbeat-trial-RANDOM      see TryHeartbeat

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/backup/store"
)

const (
	// HeartbeatInterval is the time between two heartbeats. Two of them fall into a HeartbeatWatch.
	HeartbeatInterval = 7 * time.Second
	// HeartbeatWatch is how long an owner must be silent to count as dead. It leaves time for an election.
	HeartbeatWatch = 15 * time.Second

	heartbeatPrefix = ownerDir + "heartbeat-"
	indexPrefix     = heartbeatPrefix + "index-"
	trialPrefix     = heartbeatPrefix + "trial-"

	// generationSize is about the square root of a year's heartbeats. That minimizes the delete markers that a reader
	// passes: one for each past generation, and one for each heartbeat of the current one.
	generationSize = 2048
)

func generationPrefix(generation uint64) string {
	return fmt.Sprintf("%sg%08x-", heartbeatPrefix, generation)
}

// ErrHeartbeatLost indicates that the store lacks the last heartbeat, as it does when it was emptied or set back.
var ErrHeartbeatLost = errors.New("the object store has lost this cluster's last heartbeat")

// Heartbeat writes the heartbeats of one leader. It is not safe for concurrent use.
type Heartbeat struct {
	Owner *Owner
	Place string // see Instance.Place

	last   string   // name of the last heartbeat that was written; empty if there is none
	stored []string // names of the heartbeats and indexes in the store; nil at first and after an error
}

// Beat writes a heartbeat and deletes the earlier ones. It returns ErrTaken if another cluster owns the store.
func (h *Heartbeat) Beat(ctx context.Context) error {
	earlier, err := h.earlier(ctx)
	h.stored = nil
	if err != nil {
		return err
	}
	if err := h.Owner.Check(ctx); err != nil {
		return err
	}
	number := nextHeartbeat(earlier)
	index, err := h.ensureIndex(ctx, number/generationSize, earlier)
	if err != nil {
		return err
	}
	prefix := fmt.Sprintf("%s%010x-", generationPrefix(number/generationSize), number)
	name := prefix + h.Owner.ID + "-" + rand.Text()
	if err := h.put(ctx, name); err != nil {
		return err
	}
	h.last = name
	current := []string{name, index}
	for _, old := range earlier {
		if slices.Contains(current, old) {
			continue
		}
		if err := h.Owner.Store.Delete(ctx, old); err != nil {
			return err
		}
	}
	h.stored = current
	return nil
}

func (h *Heartbeat) put(ctx context.Context, name string) error {
	return h.Owner.Store.Put(ctx, name, store.Bytes([]byte(h.Owner.Name+"\n"+h.Place)))
}

// readHeartbeat returns the Owner.Name and the Place of a heartbeat's writer. Release 0.5 tells no place.
func readHeartbeat(ctx context.Context, s store.Store, name string) (writer, place string, err error) {
	body, err := store.ReadAll(ctx, s, name, 0, -1)
	writer, place, _ = strings.Cut(string(body), "\n")
	return writer, place, err
}

// ensureIndex returns the name of a generation's index, and writes one if none is stored.
func (h *Heartbeat) ensureIndex(ctx context.Context, generation uint64, stored []string) (string, error) {
	prefix := fmt.Sprintf("%s%08x-", indexPrefix, generation)
	for _, name := range stored {
		if strings.HasPrefix(name, prefix) {
			return name, nil
		}
	}
	name := prefix + rand.Text()
	return name, h.put(ctx, name)
}

// parseIndex returns the generation in the name of an index.
func parseIndex(name string) (generation uint64, ok bool) {
	_, err := fmt.Sscanf(name, indexPrefix+"%x-", &generation)
	return generation, err == nil
}

// nextHeartbeat returns the first number that follows the stored heartbeats, and is in no past generation.
func nextHeartbeat(stored []string) (next uint64) {
	for _, name := range stored {
		if generation, ok := parseIndex(name); ok {
			next = max(next, generation*generationSize)
		}
		var generation, number uint64
		if _, err := fmt.Sscanf(name, heartbeatPrefix+"g%x-%x-", &generation, &number); err == nil {
			next = max(next, number+1)
		}
	}
	return next
}

// earlier returns the names of the stored heartbeats, and after them those of the indexes that lead to them.
func (h *Heartbeat) earlier(ctx context.Context) ([]string, error) {
	if h.last != "" {
		_, err := h.Owner.Store.Stat(ctx, h.last)
		if errors.Is(err, store.ErrNotExist) {
			h.last = ""
			return nil, ErrHeartbeatLost
		}
		if err != nil {
			return nil, err
		}
	}
	if h.stored != nil {
		return h.stored, nil
	}
	heartbeats, indexes, err := numberedHeartbeats(ctx, h.Owner.Store)
	return append(heartbeats, indexes...), err
}

// numberedHeartbeats lists the indexes, and the heartbeats of the last two indexed generations. There are two while one
// replaces the other, and more only if deletions fail.
func numberedHeartbeats(ctx context.Context, s store.Store) (heartbeats, indexes []string, err error) {
	indexes, err = namesWithPrefixes(ctx, s, indexPrefix)
	if err != nil {
		return nil, nil, err
	}
	var prefixes []string
	for _, name := range indexes {
		if generation, ok := parseIndex(name); ok {
			prefixes = append(prefixes, generationPrefix(generation))
		}
	}
	prefixes = slices.Compact(prefixes)
	heartbeats, err = namesWithPrefixes(ctx, s, prefixes[max(0, len(prefixes)-2):]...)
	return heartbeats, indexes, err
}

// listHeartbeats returns the numbered heartbeats of all clusters. If none is of the expected cluster, it adds the plain
// ones of that cluster, or of any if its ID is empty.
func listHeartbeats(ctx context.Context, s store.Store, expected string) ([]string, error) {
	numbered, _, err := numberedHeartbeats(ctx, s)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(numbered, func(name string) bool { return expected == "" || isHeartbeatOf(name, expected) }) {
		return numbered, nil
	}
	plain, err := namesWithPrefixes(ctx, s, heartbeatPrefix+expected)
	return append(numbered, plain...), err
}

// isHeartbeatOf reports whether the cluster with an ID has written a heartbeat.
func isHeartbeatOf(name, cluster string) bool {
	withoutRandom := name[:max(0, strings.LastIndexByte(name, '-'))]
	return strings.HasSuffix(withoutRandom, "-"+cluster)
}

// namesWithPrefixes returns the sorted names of Everpage's objects that have one of the prefixes.
func namesWithPrefixes(ctx context.Context, s store.Store, prefixes ...string) ([]string, error) {
	var names []string
	for _, prefix := range prefixes {
		err := listDeletable(ctx, s, prefix, func(i store.Info) error {
			names = append(names, i.Name)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	slices.Sort(names)
	return names, nil
}
