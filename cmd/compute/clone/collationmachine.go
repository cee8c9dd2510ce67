package clone

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"everpage/cmd/compute/sortorder"
	"everpage/wal/pg"
)

// Sorter returns how this machine's PostgreSQL of a major version is asked for its sort order, without a clone.
func Sorter(major pg.Major) sortorder.Machine {
	var cache string
	if dir, err := os.UserCacheDir(); err == nil {
		cache = filepath.Join(dir, "everpage")
	}
	return sortorder.Machine{Cache: cache, Installation: func(ctx context.Context) (i sortorder.Installation, err error) {
		// The errors of FindServer and AccountOf suggest flags that the commands without clones do not have.
		if i.Bin, err = FindServer(ctx, major, ""); err != nil {
			return i, fmt.Errorf("PostgreSQL %d is neither installed from a package nor on PATH", major)
		}
		account, err := AccountOf("")
		if err != nil {
			account, err = AccountOf("nobody")
		}
		if err != nil {
			return i, err
		}
		i.Env = Environment(account)
		if os.Geteuid() == 0 {
			i.Account = &syscall.Credential{Uid: uint32(account.UID), Gid: uint32(account.GID)}
		}
		return i, nil
	}}
}
