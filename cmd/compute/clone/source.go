package clone

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"everpage/cluster/link"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Source says where a mounted clone's pages are now, and which history they must have. It is the file source.json in the
// clone's directory. The keeper updates it as nodes come and go, and the mount rereads it.
type Source struct {
	Name   string      `json:"source,omitempty"` // of the cluster's source; empty: the default one
	Branch uint32      `json:"branch"`
	LSN    pg.LSN      `json:"lsn"`
	Named  []string    `json:"named"`           // addresses that the user gave
	Nodes  []string    `json:"nodes,omitempty"` // addresses in the newest shard map
	Access link.Access `json:"access,omitzero"`
	// Fingerprint is nil until a node has told it: older releases wrote none.
	Fingerprint *pageapi.Fingerprint `json:"fingerprint,omitempty"`
	// Registered says that the overlay's base decides the position. It moves if the overlay has a limit.
	Registered bool `json:"registered,omitempty"`
}

const sourceFile = "source.json"

// sourcePoll is how often the cluster is asked for its nodes and for the clone's history.
const sourcePoll = 2 * time.Second

// Servers are all addresses at which the cluster may be found.
func (s Source) Servers() []string { return slices.Concat(s.Nodes, s.Named) }

func (s Source) position() pageapi.Position { return pageapi.Position{Branch: s.Branch, LSN: s.LSN} }

// reload returns the source in a clone's directory, or s itself if the clone has none yet.
func (s Source) reload(dir string) (Source, error) {
	path := filepath.Join(dir, sourceFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return s.atBase(dir), nil
	}
	if err != nil {
		return s, err
	}
	var stored Source
	if err := json.Unmarshal(b, &stored); err != nil {
		return s, fmt.Errorf("%s: %w", path, err)
	}
	if stored.position() != s.position() && !stored.Registered {
		return s, fmt.Errorf("%s describes %s of lineage %d, but the clone is at %s of lineage %d", path, stored.LSN, stored.Branch, s.LSN, s.Branch)
	}
	stored.Name = cmp.Or(stored.Name, s.Name)
	return stored.atBase(dir), nil
}

// atBase returns the source of a registered mount at its overlay's base. Nothing reads pages for an overlay that is gone or
// unreadable, so the source is then unchanged.
func (s Source) atBase(dir string) Source {
	if !s.Registered {
		return s
	}
	base, err := overlay.ReadBase(filepath.Join(dir, "data"))
	if err != nil || (base.LSN == s.LSN && s.Fingerprint != nil) {
		return s
	}
	var fingerprint *pageapi.Fingerprint
	if json.Unmarshal(base.Fingerprint, &fingerprint) == nil {
		s.Branch, s.LSN, s.Fingerprint = base.Branch, base.LSN, fingerprint
	}
	return s
}

func (s Source) write(dir string) error {
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	return disk.Replace(filepath.Join(dir, sourceFile), append(b, '\n'))
}

func (s Source) connect() (*pageapi.Client, error) {
	dialer, err := s.Access.Dialer()
	if err != nil {
		return nil, err
	}
	client, err := pageapi.NewClientWith(s.Servers(), dialer)
	if err == nil {
		s.choose(client)
	}
	return client, err
}

// choose names the source in a new client. It is never left to the cluster, whose choice changes as sources come and go.
func (s Source) choose(client *pageapi.Client) {
	client.UseSource(cmp.Or(s.Name, pageapi.DefaultSource))
}

func (s Source) bind(client *pageapi.Client) {
	if s.Fingerprint != nil {
		client.Bind(s.position(), *s.Fingerprint)
	}
}

// confirm makes sure that a client's cluster has the clone's history, and returns the source as it is there.
func (s Source) confirm(ctx context.Context, client *pageapi.Client) (Source, error) {
	var fp pageapi.Fingerprint
	var err error
	if s.Fingerprint == nil {
		fp, err = client.Fingerprint(ctx, s.position())
	} else {
		fp = *s.Fingerprint
		s.bind(client)
		var cluster string
		if cluster, err = client.Confirm(ctx); cluster != "" {
			fp.Cluster = cluster
		}
	}
	switch lost, _ := errors.AsType[*pageapi.LostError](err); {
	case err == nil:
		s.Fingerprint = &fp
	case lost != nil && lost.OtherWAL:
		fp.NeedsWAL = true
		s.Fingerprint = &fp
		return s, err
	default:
		return s, err
	}
	m, err := client.Map(ctx)
	if err != nil {
		return s, err
	}
	s.Nodes = nil
	for _, n := range m.Nodes {
		if n.Address != "" {
			s.Nodes = append(s.Nodes, n.Address)
		}
	}
	return s, nil
}

// firstSource is the source of a clone as it was made.
func (c *Clone) firstSource() Source {
	return Source{Name: c.Source, Branch: c.Branch, LSN: c.LSN, Named: c.Servers, Access: c.Access, Registered: c.Kind() == KindRestore || c.Disk > 0}
}

// SourceOf reads the source of the clone that an overlay belongs to.
func SourceOf(dir string, from overlay.Origin) (Source, error) {
	first := Source{Name: from.Source, Branch: from.Branch, LSN: from.LSN, Named: from.Servers, Access: from.Access, Registered: from.Registration != nil}
	return first.reload(filepath.Join(dir, ".."))
}

// Follow binds a mount's new client to the clone's source and history, and keeps it informed of the cluster's nodes until
// stop is called. dir is the overlay.
func (s Source) Follow(ctx context.Context, client *pageapi.Client, dir string) (stop func()) {
	s.choose(client)
	s.bind(client)
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx)) // a mount that was told to end still serves open files
	var following sync.WaitGroup
	following.Go(func() {
		for retry.Sleep(ctx, sourcePoll) == nil { // reads report the errors that matter
			stored, _ := s.reload(filepath.Join(dir, ".."))
			if !slices.Equal(stored.Servers(), s.Servers()) {
				_ = client.SetServers(stored.Servers())
			}
			s = stored
			if s.Fingerprint != nil {
				short, cancel := context.WithTimeout(ctx, leaseWait)
				_, _ = s.confirm(short, client)
				cancel()
			}
		}
	})
	return func() {
		cancel()
		following.Wait()
	}
}

// Redirect makes a clone read from the cluster at other addresses, if that has the clone's history. A running mount
// takes over the addresses, but other certificates only when it is started again.
func (h Home) Redirect(ctx context.Context, name string, servers []string, access link.Access) error {
	c, err := h.Get(name)
	if err != nil || !c.Mounted || overlay.Complete(h.data(name)) {
		return err
	}
	s, err := c.firstSource().reload(h.dir(name))
	if err != nil {
		return err
	}
	if s.Fingerprint == nil {
		return fmt.Errorf("clone %s has no fingerprint of its history yet, so other servers cannot be verified", name)
	}
	s.Named, s.Nodes, s.Access = servers, nil, access
	client, err := s.connect()
	if err != nil {
		return err
	}
	defer client.Close()
	if s, err = s.confirm(ctx, client); err != nil {
		return err
	}
	return s.write(h.dir(name))
}

// NeedsRedirect reports whether servers include an address that a clone does not know, while none that it knows has its
// history.
func (h Home) NeedsRedirect(ctx context.Context, name string, servers []string) bool {
	c, err := h.Get(name)
	if err != nil {
		return false
	}
	s, err := c.firstSource().reload(h.dir(name))
	isNew := func(address string) bool { return !slices.Contains(s.Servers(), address) }
	if err != nil || !slices.ContainsFunc(servers, isNew) {
		return false
	}
	client, err := s.connect()
	if err != nil {
		return true
	}
	defer client.Close()
	_, err = s.confirm(ctx, client)
	return err != nil
}
