package datadir

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"everpage/wal/pg"
)

// scanShared calls fn for each version of each row of a shared catalog. The rows must have at least least bytes.
func scanShared(ctx context.Context, src Catalogs, at pg.LSN, catalog pg.Oid, least int, fn func(pg.Major, heapTuple)) error {
	c, err := src.Cluster(ctx, at)
	if err != nil {
		return err
	}
	k, err := openShared(src, at, c)
	if err != nil {
		return err
	}
	return k.scan(ctx, k.mapped(catalog), least, func(t heapTuple) { fn(k.major, t) })
}

// MayHaveSubscriptions reports whether there is a subscription at an LSN, or whether pg_subscription cannot be read.
func MayHaveSubscriptions(ctx context.Context, src Catalogs, at pg.LSN) bool {
	found := false
	err := scanShared(ctx, src, at, oidPgSubscription, 0, func(_ pg.Major, t heapTuple) { found = found || t.visible })
	return found || err != nil
}

func (b *builder) hasSubscriptions(ctx context.Context) bool {
	src, ok := b.src.(Catalogs)
	return b.subscriptions && (!ok || MayHaveSubscriptions(ctx, src, b.o.At))
}

// guardDirectory has a name that explains the error in which it appears.
const guardDirectory = "subscriptions_are_disabled_in_this_copy"

// SubscriptionGuardReason explains the setting that SubscriptionGuard returns.
const SubscriptionGuardReason = "it keeps the server from connecting for replication, because DROP SUBSCRIPTION and ALTER SUBSCRIPTION would change the slots " +
	"that the source uses on its publishers (to drop a subscription here, first DISABLE it and SET (slot_name = NONE))"

// SubscriptionGuard returns a file and a value of dynamic_library_path with which a server cannot connect to a publisher.
//
// No setting stops DROP SUBSCRIPTION from dropping the remote slot, and changing pg_subscription would make the copy's
// pages differ from its WAL. But every such connection first loads libpqwalreceiver by dynamic_library_path, which fails
// if an empty file of that name comes first. The path must be absolute; a server's working directory is its data
// directory, wherever that is moved.
func SubscriptionGuard(source map[string]string) (file ConfigFile, libraryPath string) {
	return ConfigFile{Path: guardDirectory + "/libpqwalreceiver"}, "/proc/self/cwd/" + guardDirectory + ":" + cmp.Or(source["dynamic_library_path"], "$libdir")
}

// MissingLocale is a database that accepts no connections on a machine, because the machine lacks its locale.
type MissingLocale struct{ Database, Locale string }

// String returns a note for the user.
func (m MissingLocale) String() string {
	return fmt.Sprintf("database %q accepts no connections on this machine, which lacks its locale %q: install the locale, then make the copy again", m.Database, m.Locale)
}

// MissingLocales returns the databases whose locale does not exist, sorted by name.
func MissingLocales(ctx context.Context, src Catalogs, at pg.LSN, exists func(string) bool) (missing []MissingLocale, err error) {
	const name, least = 4, 96 // the offset of datname, and the size of the columns that precede datcollate from 15 on
	err = scanShared(ctx, src, at, oidPgDatabase, least, func(major pg.Major, t heapTuple) {
		database := nameAt(t.data[name:])
		if !t.visible || database == "template0" {
			return
		}
		locales := databaseLocales(major, t.data)
		if i := slices.IndexFunc(locales, func(locale string) bool { return !exists(locale) }); i >= 0 {
			missing = append(missing, MissingLocale{database, locales[i]})
		}
	})
	if err != nil {
		return nil, fmt.Errorf("could not read the locales of the databases at %s: %w", at, err)
	}
	slices.SortFunc(missing, func(a, b MissingLocale) int { return cmp.Compare(a.Database, b.Database) })
	return missing, nil
}

// databaseLocales returns datcollate and datctype of a row of pg_database. They are of type name in 14 and text later.
func databaseLocales(major pg.Major, row []byte) (locales []string) {
	if major < 15 {
		const collate, ctype = 76, 76 + 64
		if len(row) < ctype+64 {
			return nil
		}
		return []string{nameAt(row[collate:]), nameAt(row[ctype:])}
	}
	for at := 96; len(locales) < 2 && at < len(row); {
		header, size := 1, int(row[at]>>1)
		if row[at]&1 == 0 { // a four-byte header, which is aligned
			if at = (at + 3) &^ 3; at+4 > len(row) {
				break
			}
			header, size = 4, int(binary.LittleEndian.Uint32(row[at:])>>2)
		}
		if size < header || at+size > len(row) {
			break
		}
		locales, at = append(locales, string(row[at+header:at+size])), at+size
	}
	return locales
}
