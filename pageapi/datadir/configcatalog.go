package datadir

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// MayHaveSubscriptions reports whether there is a subscription at an LSN, or whether pg_subscription cannot be read.
func MayHaveSubscriptions(ctx context.Context, src Catalogs, at pg.LSN) bool {
	found, err := pgcatalog.HasSubscriptions(ctx, CatalogSource(src), at)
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

// SubscriptionGuard returns a file and a value of dynamic_library_path with which a server cannot connect to a
// publisher.
//
// No setting stops DROP SUBSCRIPTION from dropping the remote slot, and changing pg_subscription would make the copy's
// pages differ from its WAL. But every such connection first loads libpqwalreceiver by dynamic_library_path, which
// fails if an empty file of that name comes first. The path must be absolute; a server's working directory is its data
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
	locales, err := pgcatalog.Locales(ctx, CatalogSource(src), at)
	if err != nil {
		return nil, fmt.Errorf("could not read the locales of the databases at %s: %w", at, err)
	}
	for _, database := range slices.Sorted(maps.Keys(locales)) {
		i := slices.IndexFunc(locales[database], func(locale string) bool { return !exists(locale) })
		if i >= 0 && database != "template0" {
			missing = append(missing, MissingLocale{database, locales[database][i]})
		}
	}
	return missing, nil
}
