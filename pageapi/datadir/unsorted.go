package datadir

import (
	"context"
	"fmt"

	"everpage/pageapi/pgcatalog"
)

// markUnsorted makes the indexes of Options.Unsorted invalid. They are still maintained.
func (b *builder) markUnsorted(ctx context.Context) error {
	if len(b.o.Unsorted) == 0 {
		return nil
	}
	pages, err := b.listPages(ctx)
	if err != nil {
		return err
	}
	for database, indexes := range b.o.Unsorted {
		classes, err := pgcatalog.ReadClasses(ctx, pages, b.o.At, b.c.catalogs(), database)
		if err == nil {
			err = b.markInvalid(ctx, classes, indexes, true)
		}
		if err != nil {
			return fmt.Errorf("could not mark the indexes of database %d that have another sort order: %w", database, err)
		}
	}
	return nil
}
