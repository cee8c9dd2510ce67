package main

import (
	"context"
	"fmt"
	"time"
)

// The shop's index on (customer, changed) serves this foreign key.
const addCustomers = `
create table customers (id int primary key);
insert into customers select generate_series(0, 250000);
alter table orders add foreign key (customer) references customers;
analyze`

// deleted compares the undo of a DELETE of all orders with a COPY of the same rows into the same table.
func (b *bench) deleted(ctx context.Context) error {
	return b.withShop(ctx, b.shopAccident*3/10, func(s *shop) error {
		file := s.primary.DataDir() + "/orders.copy"
		if _, err := s.primary.SQL(ctx, "postgres", addCustomers, fmt.Sprintf("copy orders to '%s'", file)); err != nil {
			return err
		}
		var peak float64
		undone, err := s.refill(ctx, func(xid string) (err error) {
			args := []string{"undo", "--xid", xid, "--into", s.primary.URI("postgres"), "--apply"}
			_, peak, err = s.ask(ctx, question{args, func(r rowsResult) bool { return len(r.Tables) == 1 && r.Tables[0].Inserted == s.orders }})
			return err
		})
		if err != nil {
			return err
		}
		copied, err := s.refill(ctx, func(string) error {
			_, err := s.primary.SQL(ctx, "postgres", fmt.Sprintf("copy orders from '%s'", file))
			return err
		})
		if err != nil {
			return err
		}
		b.report.compare(fmt.Sprintf("undo of a DELETE of %d rows", s.orders), "≤ 3×", undone <= 3*copied,
			"one run of `undo --apply` for all orders of the shop, which have an indexed foreign key. The baseline loads a file of those rows "+
				"after another DELETE. Both follow `VACUUM ANALYZE` and a checkpoint, and are verified by a checksum of all rows",
			of("undo", "s", undone), of("COPY", "s", copied))
		b.report.add("peak memory of that undo", "≤ 512 MiB", peak <= 512, "", of("peak", "MiB", peak))
		return nil
	})
}

// refill deletes all orders, and returns the seconds that it takes to bring them back.
func (s *shop) refill(ctx context.Context, bringBack func(xid string) error) (float64, error) {
	const checksum = "select count(*) || ' rows, checksum ' || coalesce(sum(hash_record_extended(o, 0)), 0) from orders o"
	want, err := s.primary.Value(ctx, "postgres", checksum)
	if err != nil {
		return 0, err
	}
	xid, err := s.primary.Value(ctx, "postgres", "delete from orders;"+selectXID)
	if err != nil {
		return 0, err
	}
	if _, err := s.primary.SQL(ctx, "postgres", "vacuum analyze orders"); err != nil {
		return 0, err
	}
	if _, err := s.caughtUp(ctx); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := bringBack(xid); err != nil {
		return 0, err
	}
	seconds := time.Since(began).Seconds()
	got, err := s.primary.Value(ctx, "postgres", checksum)
	if err != nil {
		return 0, err
	}
	if got != want {
		return 0, fmt.Errorf("the orders are %s, want %s", got, want)
	}
	return seconds, nil
}
