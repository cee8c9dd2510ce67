package main

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

var story = []struct {
	title        string
	run          func(*demo) error
	withoutMount func(*demo) error // is set if run needs FUSE
}{
	{"Three nodes", (*demo).startNodes, nil},
	{"A stock PostgreSQL 15 whose pages are on the nodes, and a spare", (*demo).startAgents, (*demo).attachPlainServer},
	{"The database outgrows its disk", (*demo).outgrow, leaveOut},
	{"A shop opens, and a client commits payments", (*demo).openShop, nil},
	{"GetPage@LSN: one page at two moments, from a node that has it", (*demo).readPage, nil},
	{"That node is killed", (*demo).killNode, nil},
	{"The primary's machine is killed, and the spare takes over", (*demo).killPrimary, leaveOut},
	{"Every confirmed commit is there", (*demo).countCommits, nil},
	{"An accident: an UPDATE without WHERE, and good work after it", (*demo).accident, nil},
	{"Undo the accident, and keep the later work", (*demo).undo, nil},
}

func leaveOut(*demo) error { return nil }

const (
	// archive has one row on each page, so that it is written quickly.
	archive = "CREATE TABLE archive WITH (fillfactor = 10) AS SELECT i AS id, repeat(md5(i::text), 20) AS scan FROM generate_series(1, 100000) i"
	// The table control gets all the work that orders gets, but not the accident.
	shop = `
		CREATE TABLE payments (id int PRIMARY KEY);
		CREATE TABLE orders (id int PRIMARY KEY, total numeric(8, 2) NOT NULL, status text NOT NULL DEFAULT 'paid') WITH (fillfactor = 90);
		INSERT INTO orders SELECT i, 4.90 + i * 37 % 200 FROM generate_series(1, 10000) i;
		CREATE TABLE control (LIKE orders INCLUDING ALL);
		INSERT INTO control TABLE orders`
	summary = "SELECT count(*) AS orders, sum(total) AS revenue, count(*) FILTER (WHERE status = 'shipped') AS shipped FROM orders"
)

func (d *demo) outgrow() error {
	if err := d.psql(archive); err != nil {
		return err
	}
	size, err := d.query("SELECT pg_size_pretty(pg_database_size(current_database()))")
	if err != nil {
		return err
	}
	var used int64
	for _, dir := range d.agents[0].Directories() {
		used += disk.Used(clone.OverlayOf(dir))
	}
	fmt.Printf("  The database has %s. Its files, with the WAL, take %d MB of the %d MB that they may.\n", size, used>>20, diskMB)
	return nil
}

func (d *demo) openShop() error {
	if _, err := d.query(shop); err != nil {
		return err
	}
	d.load = startLoad(d.ctx, d.url)
	d.cleanup = append(d.cleanup, func() error {
		d.load.stop()
		return nil
	})
	if err := d.psql(summary); err != nil {
		return err
	}
	return d.cluster.Settled(d.ctx, shards*replicas)
}

// work runs a statement on the orders, and the same on their control.
func (d *demo) work(statement string) error {
	if err := d.psql(statement); err != nil {
		return err
	}
	_, err := d.query(strings.Replace(statement, "orders", "control", 1))
	return err
}

func (d *demo) readPage() error {
	before, err := d.flushedLSN()
	if err != nil {
		return err
	}
	if err := d.work("UPDATE orders SET status = 'shipped' WHERE id = 1"); err != nil {
		return err
	}
	d.pageLSN, err = d.flushedLSN()
	if err != nil {
		return err
	}
	earlier, _, err := d.getPage(before)
	if err != nil {
		return err
	}
	d.page, d.owner, err = d.getPage(d.pageLSN)
	if err == nil && d.page == earlier {
		return errors.New("the update has not changed the page")
	}
	return err
}

var answeringNode = regexp.MustCompile(`; (node\d) .*answered`)

// getPage prints the beginning of a page. It returns all of it, and the node that has answered.
func (d *demo) getPage(at pg.LSN) (page, node string, _ error) {
	const printedLines = 6 // the header, and the row that is updated
	args := []string{"page", "get", "orders", "0", "--lsn", at.String(), "--route"}
	d.printCommand(args...)
	r, err := d.quietly(0, args...)
	if err != nil {
		return "", "", err
	}
	route := answeringNode.FindStringSubmatch(r.Stderr)
	if route == nil {
		return "", "", fmt.Errorf("no node is named in %q", r.Stderr)
	}
	lines := strings.SplitAfter(r.Stdout, "\n")
	printOutput(r.Stderr + strings.Join(lines[:min(printedLines, len(lines))], ""))
	return r.Stdout, route[1], nil
}

func (d *demo) killNode() error {
	node, err := d.node(d.owner)
	if err != nil {
		return err
	}
	fmt.Printf("  $ kill -9 %d    # %s\n", node.Pid(), d.owner)
	node.Kill9()
	page, _, err := d.getPage(d.pageLSN)
	if err != nil {
		return err
	}
	if page != d.page {
		return errors.New("the other replica has returned another page")
	}
	if err := d.awaitCommits(); err != nil {
		return err
	}
	fmt.Println("  The page is the same, and the client still commits. The node is started again.")
	return node.StartAgain(d.ctx)
}

func (d *demo) killPrimary() error {
	holder, spare := d.agents[0], d.agents[1]
	fmt.Println("  All processes of db1 get SIGKILL. Its lock expires after 10 s.")
	began := time.Now()
	if err := holder.KillMachine(); err != nil {
		return err
	}
	if err := d.awaitCommits(); err != nil {
		return fmt.Errorf("%w\n%s", err, spare.Log())
	}
	fmt.Printf("  After %.0f s, the client commits again at the same URL, on db2, whose directory was empty.\n", time.Since(began).Seconds())
	return d.psql("SELECT inet_server_port() AS port, (SELECT count(*) FROM orders) AS orders, pg_size_pretty(pg_database_size('postgres')) AS size")
}

func (d *demo) accident() (err error) {
	if err := d.psql("UPDATE orders SET total = 0"); err != nil {
		return err
	}
	d.xid, err = d.query("SELECT xmin FROM orders WHERE id = 1")
	if err != nil {
		return err
	}
	for _, statement := range []string{"INSERT INTO orders VALUES (10001, 19.90)", "UPDATE orders SET status = 'shipped' WHERE id IN (41, 42, 43)"} {
		if err := d.work(statement); err != nil {
			return err
		}
	}
	if err := d.psql(summary); err != nil {
		return err
	}
	return d.catchUp()
}

func (d *demo) undo() error {
	same, err := d.matchesControl()
	if err != nil {
		return err
	}
	if same {
		return errors.New("the check cannot see the accident")
	}
	r, err := d.everpage(0, "changes", "orders", "--from", d.pageLSN.String())
	if err != nil {
		return err
	}
	if !strings.Contains(r.Stdout, "--xid "+d.xid+"\n") {
		return fmt.Errorf("changes did not point to the accident, transaction %s", d.xid)
	}
	if _, err := d.everpage(0, "undo", "--xid", d.xid, "--merge", "--into", d.url, "--apply"); err != nil {
		return err
	}
	if err := d.psql(summary); err != nil {
		return err
	}
	same, err = d.matchesControl()
	if err != nil {
		return err
	}
	if !same {
		return errors.New("the orders differ from those that had the later work and no accident")
	}
	fmt.Println("  Every row equals that of a second table, which had the same work and no accident.")
	return nil
}

func (d *demo) matchesControl() (bool, error) {
	differences, err := d.query("SELECT count(*) FROM orders o FULL JOIN control c USING (id) WHERE o::text IS DISTINCT FROM c::text")
	return differences == "0", err
}
