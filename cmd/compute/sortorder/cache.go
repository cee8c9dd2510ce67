package sortorder

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// cacheFile is the path of a file that keeps a sample of ICU, so that the replacement of a primary need not wait for a
// scratch cluster. It is empty if the sample is not to be kept.
type cacheFile string

// cacheFileOf derives the name from the locale, and from the files of the server and of all its libraries. So an upgrade
// leads to a new trial. The locales of the C library are in other files, and are never cached.
func (m Machine) cacheFileOf(ctx context.Context, i Installation, l Locale) cacheFile {
	if m.Cache == "" || l.Provider != icu {
		return ""
	}
	server := filepath.Join(i.Bin, "postgres")
	ldd := exec.CommandContext(ctx, "ldd", server)
	ldd.Dir, ldd.Env, ldd.SysProcAttr = "/", i.Env, &syscall.SysProcAttr{Credential: i.Account}
	libraries, err := ldd.Output()
	if err != nil {
		return ""
	}
	key := sha256.New()
	fmt.Fprintf(key, "%q %q %d\n", l.Name, l.Rules, len(words))
	for _, path := range append(strings.Fields(string(libraries)), server) {
		if !filepath.IsAbs(path) {
			continue
		}
		info, err := os.Stat(path)
		if err != nil {
			return ""
		}
		fmt.Fprintln(key, path, info.Size(), info.ModTime().UnixNano())
	}
	return cacheFile(filepath.Join(m.Cache, fmt.Sprintf("sort-order-%x.json", key.Sum(nil)[:16])))
}

// load does not find a sample that is only partly written.
func (f cacheFile) load() (s Sample, found bool) {
	b, err := os.ReadFile(string(f))
	if err != nil {
		return s, false
	}
	err = json.Unmarshal(b, &s)
	return s, err == nil && len(s.Order) == len(words)
}

// store ignores errors, which only cost the next command some time.
func (f cacheFile) store(s Sample) {
	if f == "" {
		return
	}
	b, _ := json.Marshal(s)
	_ = os.MkdirAll(filepath.Dir(string(f)), 0o700)
	_ = os.WriteFile(string(f), b, 0o600)
}
