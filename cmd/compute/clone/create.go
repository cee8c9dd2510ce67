package clone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/link"
	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/ancestry"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// Request says what clone is wanted.
type Request struct {
	Name     string
	Kind     Kind // any but KindRestore
	At       pageapi.Position
	Time     time.Time   // of the last commit in it, as far as it is known
	Servers  []string    // nodes of the page server
	Access   link.Access // how they are reached
	Copy     bool        // write all pages now, instead of mounting them
	Port     int         // on loopback; 0: the clone has a Unix socket only
	User     string      // account of the server; empty: postgres for root, else whoever asks
	Bin      string      // directory of the server's programs; empty: they are found
	Workers  int         // background workers that extensions and parallel queries may have
	Without  []string    // libraries to do without
	Network  bool        // the clone may reach other servers
	Allowed  Allowed     // paths that its server may use
	NoHints  bool        // the mount sets no hint bits
	Lease    time.Duration
	Disk     int64            // space that a standby or a writer stays within; 0: no limit
	Standby  *datadir.Standby // of KindStandby: the checkpoint whose redo pointer At is
	Progress func(datadir.Progress)

	Wait        *time.Duration // for a page, before the server gets an I/O error; 0: no limit; nil: the default
	MustMount   bool           // fail on a machine that cannot mount, instead of copying
	Isolation   Isolation
	NodeAccount bool // the server may run as the account of a node

	RefuseDamage bool // fail if pages are known to be damaged, instead of leaving that to their readers

	Supervisor *Client // will start the clone

	whyCopied string        // why it cannot be mounted, if that is the reason for Copy
	supplied  bool          // the caller runs a supplier, so such a copy may be partial
	writes    pg.TimelineID // of KindWriter
	remains   *Remains      // of KindWriter; may be nil
}

// limit returns the disk limit that applies.
func (r *Request) limit() int64 {
	if policies[r.Kind].limitedAs == "" {
		return 0
	}
	return r.Disk
}

// Create makes a clone, which a supervisor can then start. It is durable, unless it is a partial copy.
// What an error leaves behind is removed.
func Create(ctx context.Context, client *pageapi.Client, home Home, r Request) (c *Clone, err error) {
	account, err := r.check(ctx, home)
	if err != nil {
		return nil, err
	}
	if err := r.adapt(ctx); err != nil {
		return nil, err
	}
	if err := home.makeDirs(r.Name, account); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, home.removeUnfinished(context.WithoutCancel(ctx), r.Name))
		}
	}()
	c = &Clone{
		Name: r.Name, Phase: Unchecked, Created: time.Now().Truncate(time.Second), Servers: r.Servers, Access: r.Access, Time: r.Time,
		Account: account, Mounted: !r.Copy, Port: r.Port, Network: r.Network, kindFields: r.Kind.fields(), Disk: r.limit(),
		Untrusted: r.Isolation == SandboxMandatory,
	}
	c.Hydrate = c.policy().hydrates && c.Mounted && c.Disk == 0
	c.Partial = r.supplied && r.whyCopied != ""
	src, err := client.Snapshot(ctx, r.At)
	if err != nil {
		return nil, err
	}
	c.Major = src.Major()
	if c.Bin, err = FindServer(ctx, c.Major, r.Bin); err != nil {
		return nil, err
	}
	cluster, err := src.Cluster(ctx, src.LSN())
	if err != nil {
		return nil, err
	}
	if _, err := client.Map(ctx); err != nil { // it names an implied source
		return nil, err
	}
	c.Source = cmp.Or(client.Source(), pageapi.DefaultSource)
	at := src.Position()
	c.Timeline = cluster.Control.Copy.Timeline // until the plan has its own
	c.Branch, c.LSN, c.Prepared, c.NextXID = at.Branch, at.LSN, len(cluster.TwoPhase), uint64(cluster.Control.Copy.NextXID)
	err = c.make(ctx, client, src, home, r)
	hasAllPages := r.Copy && !c.Partial
	if c.Lease.ID != 0 && (err != nil || hasAllPages) {
		short, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseWait)
		defer cancel()
		_, _ = client.Lease(short, pageapi.Lease{ID: c.Lease.ID, Pos: at}, 0) // else it ends by itself
		c.Lease = Lease{}
	}
	if err != nil {
		c.unregister(ctx, client)
		return nil, err
	}
	if r.Copy { // its server is given a limited time from then to start
		c.Created = time.Now().Truncate(time.Second)
	}
	needed, err := c.needs(home)
	if err != nil {
		return nil, err
	}
	c.Allowed = needed.with(r.Allowed)
	return c, home.put(c)
}

// check finds out what can be known before the page server is asked.
func (r *Request) check(ctx context.Context, home Home) (account Account, err error) {
	if err := errors.Join(CheckName(r.Name), home.checkPath(r.Name)); err != nil {
		return account, err
	}
	if r.Allowed, err = r.Allowed.checked(home); err != nil {
		return account, err
	}
	if r.Bin != "" {
		if r.Bin, err = filepath.Abs(r.Bin); err != nil {
			return account, err
		}
	}
	if account, err = AccountOf(r.User); err != nil {
		return account, err
	}
	if err := r.checkAccount(ctx, account); err != nil || r.Port == 0 {
		return account, err
	}
	if !r.Network && os.Geteuid() != 0 {
		return account, errors.New("only root can use --port on a clone without network access: add --allow-network, or use the clone's Unix socket")
	}
	l, err := listen(r.Port)
	if err != nil {
		return account, err
	}
	return account, l.Close()
}

// make writes the clone's directory, takes a lease on its pages, and reads its roles and databases.
func (c *Clone) make(ctx context.Context, client *pageapi.Client, src *pageapi.Snapshot, home Home, r Request) error {
	g, reading := errgroup.WithContext(ctx)
	if c.Disk == 0 {
		g.Go(func() error { // to its end, whatever the others do: one that nobody knows of could not be ended
			return c.takeLease(ctx, client, home, r.Lease)
		})
	}
	g.Go(func() error {
		tree, err := c.plan(reading, client, src, home, r)
		if err != nil {
			return err
		}
		c.Timeline, c.unlogged, c.Notes = tree.Timeline, tree.Unlogged, append(c.Notes, tree.Notes...)
		c.noteDamage(tree)
		g.Go(func() error { return c.findSuperuser(reading, src) })
		g.Go(func() error {
			if err := c.findDatabases(reading, src); err != nil {
				return err
			}
			if c.Phase != Unchecked {
				return nil
			}
			return home.putSortRecord(reading, c, src)
		})
		if c.Mounted {
			return c.writeOverlay(reading, client, tree, home, r)
		}
		if c.Partial {
			return c.writePartial(reading, tree, home, r)
		}
		return c.writeCopy(reading, tree, home, r)
	})
	return g.Wait()
}

// writeCopy writes the directory of a clone with all its pages.
func (c *Clone) writeCopy(ctx context.Context, tree *datadir.Tree, home Home, r Request) error {
	r.Supervisor.copying.Add(tree.Bytes)
	defer r.Supervisor.copying.Add(-tree.Bytes)
	if r.whyCopied != "" {
		if err := r.announceCopy(tree, home); err != nil {
			return err
		}
	}
	o := datadir.WriteOptions{Owner: c.Account.Owner(), Progress: r.Progress, Every: 200 * time.Millisecond}
	if err := datadir.Write(ctx, tree, home.data(c.Name), o); err != nil {
		return err
	}
	return disk.Sync(string(home))
}

// writeOverlay writes the directory of a mounted clone, after checking the space that it will take.
func (c *Clone) writeOverlay(ctx context.Context, client *pageapi.Client, tree *datadir.Tree, home Home, r Request) error {
	from := overlay.Origin{Servers: r.Servers, Access: r.Access, Source: c.Source, Branch: c.Branch, Wait: r.Wait, HintBits: c.policy().hints && !r.NoHints}
	if c.Hydrate {
		if err := datadir.CheckSpace(tree, home.data(c.Name), RoomForWrites); err != nil {
			return fmt.Errorf("a standby fetches all pages unless --disk limits its size: %w", err)
		}
	}
	if c.Disk > 0 {
		if err := c.checkDisk(home.dir(c.Name)); err != nil {
			return err
		}
		if err := c.register(ctx, client, home, c.policy().limitedAs, tree, &from); err != nil {
			return err
		}
	}
	if err := overlay.Create(ctx, tree, from, home.data(c.Name), c.Account.Owner()); err != nil {
		return err
	}
	return home.sync(c.Name)
}

// plan describes the clone's directory.
func (c *Clone) plan(ctx context.Context, client *pageapi.Client, src *pageapi.Snapshot, home Home, r Request) (*datadir.Tree, error) {
	o := c.options(ctx, src, home, r)
	o.Reason = ancestry.CloneReason(c.LSN)
	if c.Kind() == KindWriter && !o.Continue { // later servers of the branch get this reason from the nodes
		fingerprint, err := client.Fingerprint(ctx, r.At)
		if err != nil {
			return nil, err
		}
		o.Reason = ancestry.BranchReason(fingerprint.Cluster, r.At.Branch)
	}
	return client.PlanDirectory(ctx, src, o, 0)
}

// findSuperuser reads as whom a clone is used.
func (c *Clone) findSuperuser(ctx context.Context, src datadir.Catalogs) error {
	roles, err := pgcatalog.Roles(ctx, datadir.CatalogSource(src), c.LSN)
	if err != nil {
		return fmt.Errorf("could not read the roles at %s: %w", c.LSN, err)
	}
	if c.Superuser = superuser(roles); c.Superuser == "" {
		return fmt.Errorf("cannot create a clone at %s: no superuser was permitted to log in at that LSN", c.LSN)
	}
	return nil
}

// superuser is the role that initdb made, or another superuser if that one may not log in.
func superuser(roles []pgcatalog.Role) (name string) {
	const bootstrap = 10 // BOOTSTRAP_SUPERUSERID
	for _, r := range roles {
		if r.Superuser && r.CanLogin && (name == "" || r.Oid == bootstrap) {
			name = r.Name
		}
	}
	return name
}

// findDatabases reads the names of the databases. If none has an index that this machine might sort differently, the
// clone skips the phase Unchecked.
func (c *Clone) findDatabases(ctx context.Context, src datadir.Catalogs) error {
	databases, err := pgcatalog.Databases(ctx, datadir.CatalogSource(src), c.LSN)
	if err != nil {
		return fmt.Errorf("could not read the databases at %s: %w", c.LSN, err)
	}
	for _, d := range databases {
		if !d.Template {
			c.Databases = append(c.Databases, d.Name)
		}
		c.Alone = c.Alone || d.LoginTriggers
	}
	slices.Sort(c.Databases)
	for _, d := range databases {
		if d.Name == c.database() {
			c.first = d.Oid
		}
	}
	if c.Mounted {
		defer c.prefetch(ctx, src)()
	}
	if c.Kind() == KindStandby { // it gets indexes that are made later
		return nil
	}
	g, looking := errgroup.WithContext(ctx)
	g.SetLimit(atOnce)
	for _, d := range databases {
		if d.Template {
			continue
		}
		g.Go(func() error {
			sorts, err := pgcatalog.Sorts(looking, datadir.CatalogSource(src), c.LSN, d.Oid)
			if sorts {
				err = errSorts
			}
			return err
		})
	}
	for _, d := range databases { // few templates have anything of their own, and the server is spared a connection then
		if d.Template {
			sorts, err := pgcatalog.Sorts(ctx, datadir.CatalogSource(src), c.LSN, d.Oid)
			c.Templates = c.Templates || sorts || err != nil
		}
	}
	if g.Wait() != nil || c.Templates { // the server finds out
		return nil
	}
	if c.Kind() == KindWriter { // without a stamp, its next server would take the indexes that this one builds for the source's
		needs, err := sortorder.NeedsLibrary(ctx, datadir.CatalogSource(src), c.LSN)
		if err != nil || needs {
			return err
		}
	}
	c.Phase, c.Unsorted = Ready, []string{}
	return nil
}

// errSorts says that a database has indexes that are to be looked at.
var errSorts = errors.New("a library sorts its indexes")

var errTaken = errors.New("already exists")

// makeDirs makes the directories of a clone. Its name is taken from then on.
func (h Home) makeDirs(name string, owner Account) error {
	if err := h.make(); err != nil {
		return err
	}
	if err := makePassable(h.dir(name)); errors.Is(err, fs.ErrExist) {
		return fmt.Errorf(`clone %q %w: choose another name, or run "everpage clone rm %s" first`, name, errTaken, name)
	} else if err != nil {
		return err
	}
	for _, dir := range []string{h.sockets(name), h.data(name), h.mount(name)} {
		if err := errors.Join(os.Mkdir(dir, 0o700), os.Chown(dir, owner.UID, owner.GID)); err != nil {
			return err
		}
	}
	return nil
}

// AccountOf finds the account that runs a server: the named one, the caller's, or postgres for root.
func AccountOf(name string) (Account, error) {
	var u *user.User
	var err error
	switch {
	case name != "":
		u, err = user.Lookup(name)
	case os.Geteuid() == 0:
		if u, err = user.Lookup("postgres"); err != nil {
			return Account{}, errors.New("PostgreSQL cannot run as root, and account \"postgres\" does not exist: specify another account with --user")
		}
	default:
		u, err = user.LookupId(strconv.Itoa(os.Geteuid()))
	}
	if err != nil {
		return Account{}, err
	}
	a := Account{Name: u.Username}
	if a.UID, err = strconv.Atoi(u.Uid); err == nil {
		a.GID, err = strconv.Atoi(u.Gid)
	}
	switch {
	case err != nil:
	case a.UID == 0:
		err = errors.New("PostgreSQL cannot run as root: specify another account with --user")
	case os.Geteuid() != 0 && a.UID != os.Geteuid():
		err = fmt.Errorf("only root can run a server as %s", name)
	}
	return a, err
}

// checkAccount refuses the account of a node on this machine. A clone's superuser can run programs, which could read and change the node's keys and history.
func (r *Request) checkAccount(ctx context.Context, a Account) error {
	runsNode := func(address string) bool { return link.RunsAs(ctx, address, a.UID) }
	if r.NodeAccount || a.Name != link.ServiceAccount && !slices.ContainsFunc(r.Servers, runsNode) {
		return nil
	}
	return fmt.Errorf("a clone must not run as %s: a node runs as that account, so the clone's superusers could read and change its files; "+
		"use another account (as root, specify one with --user), or accept the risk with --allow-node-account, "+
		"or for all commands of this shell with: export EVERPAGE_ALLOW_NODE_ACCOUNT=true", a.Name)
}
