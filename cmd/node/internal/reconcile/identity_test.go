package reconcile

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/deploy/test/storetest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// group is a cluster that always has a quorum. Its nodes are named by letters, and "a" leads.
type group struct {
	t    *testing.T
	data map[string]string

	mu      sync.Mutex
	cluster *testCluster
	running map[string]*Identity
}

type bucket struct {
	store.Store
	url string
}

func (b *bucket) String() string { return b.url }

// inGroup returns a test that starts with nodes that are confirmed on one store.
func inGroup(nodes string, test func(g *group, first *bucket)) func(*testing.T) {
	return func(t *testing.T) {
		g := &group{t: t, cluster: newCluster(t, "id"), data: map[string]string{}, running: map[string]*Identity{}}
		for _, letter := range nodes {
			name := string(letter)
			g.data[name] = t.TempDir()
			_, err := g.Propose(t.Context(), &command.PutNode{ID: name, Name: name, PageAddress: name, Format: fsm.Format})
			must(t, err)
		}
		first := &bucket{storetest.NewMemory(), "first"}
		g.start(nodes, first)
		for _, letter := range nodes + nodes { // twice, so that all have seen the last mark
			must(t, g.running[string(letter)].AdmitWrite(t.Context()))
		}
		synctest.Wait() // for the polls of nodes whose answer was not needed
		test(g, first)
	}
}

func (g *group) start(nodes string, b *bucket) {
	synctest.Wait()
	for _, letter := range nodes {
		name := string(letter)
		g.running[name] = NewIdentity(IdentityOptions{
			Nodes: Nodes{Cluster: member{g, name}, Peers: g}, Objects: b, Data: g.data[name], Log: slog.New(slog.DiscardHandler),
			Markable: func(context.Context) error { return nil }, Changed: func() <-chan struct{} { return nil }, Adopted: func() {},
		})
	}
}

func (g *group) stop(nodes string) {
	synctest.Wait()
	for _, letter := range nodes {
		delete(g.running, string(letter))
	}
}

// expect has some nodes ask to write, one after the other.
func (g *group) expect(nodes string, want error) {
	g.t.Helper()
	for _, letter := range nodes {
		time.Sleep(lookEvery)
		if err := g.running[string(letter)].AdmitWrite(g.t.Context()); !errors.Is(err, want) {
			g.t.Fatalf("node %c: %v, want %v", letter, err, want)
		}
	}
	synctest.Wait()
}

func (g *group) State() *fsm.State {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.cluster.State()
}

func (g *group) Propose(ctx context.Context, c command.Command) (fsm.Outcome, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.cluster.Propose(ctx, c)
}

func (g *group) FindMark(ctx context.Context, node, mark string) (*pb.FindMarkResponse, error) {
	id := g.running[node]
	if id == nil {
		return nil, syscall.ECONNREFUSED
	}
	found, isConfirmed, err := id.Find(ctx, mark)
	return &pb.FindMarkResponse{Node: node, Store: id.opt.Objects.String(), Found: found, Confirmed: isConfirmed}, err
}

func (g *group) RenewMark(ctx context.Context, node string) error { return g.running[node].Renew(ctx) }

type member struct {
	*group
	name string
}

func (m member) ID() string                      { return m.name }
func (m member) IsLeader() bool                  { return m.name == "a" }
func (member) Term() uint64                      { return 1 }
func (member) Alive(string) (bool, time.Time)    { return true, time.Time{} }
func (member) PageAddress(id string) string      { return id }
func (member) ReadBarrier(context.Context) error { return nil }

func TestCopyAtTheSameURLIsWrong(t *testing.T) {
	synctest.Test(t, inGroup("ab", func(g *group, first *bucket) {
		g.start("a", &bucket{copyOf(g.t, first), first.url})
		g.expect("a", ErrWrongStore)
		g.expect("b", nil)
		g.stop("b")
		g.expect("a", errUnconfirmed)
	}))
}

func TestOnlyAMajorityMovesTheStore(t *testing.T) {
	synctest.Test(t, inGroup("abc", func(g *group, first *bucket) {
		moved := &bucket{copyOf(g.t, first), "moved"}
		g.stop("abc")
		g.start("b", moved)
		g.expect("b", errUnconfirmed)
		g.start("a", first)
		g.start("c", moved)
		g.expect("a", errUnconfirmed)
		g.expect("bc", nil)
		g.stop("bc")
		g.expect("a", errUnconfirmed)
		g.start("b", moved)
		g.expect("a", ErrWrongStore)
		g.expect("b", nil)
	}))
}

func TestStoreWithoutTheMark(t *testing.T) {
	synctest.Test(t, inGroup("abc", func(g *group, first *bucket) {
		other := &bucket{storetest.NewMemory(), "other"}
		g.start("ab", other)
		g.expect("ab", ErrWrongStore)
		g.stop("c")
		g.expect("ab", errUnconfirmed)

		first.Store = storetest.NewMemory() // it is set back
		g.start("ab", first)
		g.expect("ab", nil)

		g.stop("b")
		g.start("a", other)
		g.running["a"].Rebuild()
		g.expect("a", nil)
	}))
}

func TestLeaderNoticesAnExchangedStore(t *testing.T) {
	synctest.Test(t, inGroup("abc", func(g *group, first *bucket) {
		mount := *first
		g.start("a", &mount)
		g.expect("abc", nil)
		mount.Store = copyOf(g.t, first)
		must(g.t, g.running["a"].renewIfDue(g.t.Context()))
		g.expect("a", ErrWrongStore)
		g.expect("bc", nil)
	}))
}

func TestFullStoreAllowsDeletionsAfterARestart(t *testing.T) {
	synctest.Test(t, inGroup("abc", func(g *group, first *bucket) {
		roomy := first.Store
		first.Store = &storetest.Faulty{Store: roomy, Decide: func(operation, _ string) storetest.Fault {
			if operation != "put" {
				return storetest.Fault{}
			}
			return storetest.Fault{Err: &store.Error{Op: operation, Kind: store.ErrUnavailable, Err: syscall.ENOSPC}}
		}}
		g.start("abc", first)
		g.expect("a", syscall.ENOSPC)
		must(g.t, g.running["a"].Admit(g.t.Context()))
		synctest.Wait()
		first.Store = roomy
		g.expect("abc", nil)
	}))
}

func TestSimultaneousStartsLeaveOneMark(t *testing.T) {
	synctest.Test(t, inGroup("abcde", func(g *group, first *bucket) {
		ctx := g.t.Context()
		const foreign = markDir + "notes.txt"
		must(g.t, first.Put(ctx, foreign, store.Bytes([]byte("x"))))
		g.start("abcde", &bucket{&storetest.Faulty{Store: first, Decide: func(_, _ string) storetest.Fault {
			return storetest.Fault{Delay: time.Millisecond}
		}}, first.url})
		var starting sync.WaitGroup
		for name, id := range g.running {
			starting.Go(func() {
				if err := id.AdmitWrite(ctx); err != nil {
					g.t.Errorf("node %s: %v", name, err)
				}
			})
		}
		starting.Wait()
		var names []string
		must(g.t, first.List(ctx, "", func(i store.Info) error {
			names = append(names, i.Name)
			return nil
		}))
		if len(names) != 2 || names[0] != g.State().StoreMark || names[1] != foreign {
			g.t.Errorf("the store has %q", names)
		}
	}))
}

func TestMarkCannotBeDamaged(t *testing.T) {
	ctx, raw := t.Context(), storetest.NewMemory()
	file := filepath.Join(t.TempDir(), "store.keys")
	must(t, os.WriteFile(file, []byte("first "+strings.Repeat("ab", 32)+"\n"), 0o600))
	keys, err := store.ReadKeys(file)
	must(t, err)
	mark := markDir + strings.Repeat("A", 26)
	must(t, store.Encrypt(raw, keys).Put(ctx, mark, store.Bytes([]byte("id\n"))))
	intact, err := store.ReadAll(ctx, raw, mark, 0, -1)
	must(t, err)
	for offset := range intact {
		damaged := bytes.Clone(intact)
		damaged[offset] ^= 1
		must(t, raw.Delete(ctx, mark))
		must(t, raw.Put(ctx, mark, store.Bytes(damaged)))
		if found, err := hasMark(ctx, store.Encrypt(raw, keys), mark); !found || err != nil {
			t.Fatalf("with a flipped bit in byte %d, the mark is not found: %v", offset, err)
		}
	}
	if _, err := hasMark(ctx, store.Encrypt(raw, store.Keys{}), mark); !errors.Is(err, store.ErrKey) {
		t.Errorf("without the store's key: %v", err)
	}
}
