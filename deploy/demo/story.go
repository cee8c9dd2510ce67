package main

import (
	"errors"
	"fmt"
	"strings"
)

var story = []struct {
	title string
	run   func(*demo) error
}{
	{"A stock PostgreSQL 15 with 100,000 orders, and Everpage beside it", (*demo).attach},
	{"The accident: an UPDATE without WHERE", (*demo).accident},
	{"Nobody notices, and good work goes on", (*demo).work},
	{"What happened?", (*demo).find},
	{"Rehearse the undo. It refuses to overwrite later work", (*demo).rehearse},
	{"Undo the accident, and keep the later work", (*demo).undo},
	{"Check the result", (*demo).check},
	{"The whole story of one order", (*demo).rowHistory},
}

const (
	schema = `
		CREATE TABLE orders (id int PRIMARY KEY, total numeric(8, 2) NOT NULL, status text NOT NULL DEFAULT 'paid');
		INSERT INTO orders SELECT i, 4.90 + i * 37 % 200 FROM generate_series(1, 100000) i`
	newOrders = 500
	summary   = "SELECT count(*) AS orders, sum(total) AS revenue, count(*) FILTER (WHERE status = 'shipped') AS shipped FROM orders"
	// exitConflict is the exit code of an undo that later changes are in the way of.
	exitConflict = 7
)

// attach also creates the database control, which gets all the work that shop gets, but not the accident.
func (d *demo) attach() error {
	if err := d.startServers(); err != nil {
		return err
	}
	for _, db := range []string{"shop", "control"} {
		if _, err := d.primary.SQL(d.ctx, "postgres", "CREATE DATABASE "+db); err != nil {
			return err
		}
		if _, err := d.primary.SQL(d.ctx, db, schema); err != nil {
			return err
		}
	}
	if _, err := d.everpage(0, "attach", d.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	return d.psql(summary)
}

func (d *demo) accident() (err error) {
	if err := d.psql("UPDATE orders SET total = 0"); err != nil {
		return err
	}
	d.xid, err = d.primary.Value(d.ctx, "shop", "SELECT xmin FROM orders WHERE id = 1")
	return err
}

func (d *demo) work() error {
	var inserts []string
	for i := range newOrders {
		inserts = append(inserts, fmt.Sprintf("INSERT INTO orders VALUES (%d, 19.90)", 100001+i))
	}
	fmt.Printf("  %d new orders arrive, each in its own transaction. Three of the damaged ones are shipped.\n", newOrders)
	if _, err := d.primary.SQL(d.ctx, "shop", inserts...); err != nil {
		return err
	}
	const ship = "UPDATE orders SET status = 'shipped' WHERE id IN (41, 42, 43)"
	if _, err := d.primary.SQL(d.ctx, "control", append(inserts, ship)...); err != nil {
		return err
	}
	// After the VACUUM, the primary has no trace of the old totals.
	for _, statement := range []string{ship, "VACUUM orders", summary} {
		if err := d.psql(statement); err != nil {
			return err
		}
	}
	return d.catchUp()
}

func (d *demo) find() error {
	out, err := d.everpage(0, "changes")
	if err != nil {
		return err
	}
	if !strings.Contains(out, "everpage undo --xid "+d.xid+"\n") || strings.Count(out, "everpage undo") != 1 {
		return fmt.Errorf("changes did not point to the accident alone, transaction %s", d.xid)
	}
	_, err = d.everpage(0, "changes", "--xid", d.xid, "--limit", "3")
	return err
}

func (d *demo) rehearse() error {
	_, err := d.everpage(exitConflict, "undo", "--xid", d.xid)
	return err
}

func (d *demo) undo() error {
	if same, err := d.matchesControl(); err != nil {
		return err
	} else if same {
		return errors.New("the check cannot see the accident")
	}
	_, err := d.everpage(0, "undo", "--xid", d.xid, "--merge", "--into", d.primary.URI("shop"), "--apply")
	return err
}

func (d *demo) check() error {
	if err := d.psql(summary); err != nil {
		return err
	}
	if same, err := d.matchesControl(); err != nil {
		return err
	} else if !same {
		return errors.New("the orders differ from those of a database that had the later work and no accident")
	}
	fmt.Println("  The accident is gone and the later work is kept: every row equals that of a second database, which had the")
	fmt.Println("  same work and no accident.")
	return nil
}

// matchesControl reports whether shop and control have the same orders.
func (d *demo) matchesControl() (bool, error) {
	const digest = "SELECT md5(string_agg(orders::text, ' ' ORDER BY id)) FROM orders"
	got, err := d.primary.Value(d.ctx, "shop", digest)
	if err != nil {
		return false, err
	}
	want, err := d.primary.Value(d.ctx, "control", digest)
	return got == want, err
}

func (d *demo) rowHistory() error {
	if err := d.catchUp(); err != nil {
		return err
	}
	_, err := d.everpage(0, "row", "history", "shop.public.orders", "id=42")
	return err
}
