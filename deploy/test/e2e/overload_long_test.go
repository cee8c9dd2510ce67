//go:build long

package e2e

import (
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

var overloadFor = flag.Duration("overload-for", 10*time.Minute, "duration of TestOverloadIsNoSickness")

// Many more clients than cores connect, write, sort and checkpoint, on a database that is larger than its disk.
func TestOverloadIsNoSickness(t *testing.T) {
	m := newManaged(t, 3)
	holder, spare := m.newAgent(), m.newAgent()
	for _, c := range m.agents {
		i := slices.Index(c.Args, "--failover-after")
		c.Args = slices.Delete(c.Args, i, i+2)
	}
	m.createOn(holder)
	m.startSpare(spare)
	postmaster := m.postmasterOf(holder)
	url := strings.ReplaceAll(m.url(), "+", "%20")
	url = strings.Replace(url, "connect_timeout=2", "connect_timeout=0", 1)
	pgbench := func(script string, args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), filepath.Join(m.bin, "pgbench"), append(args, url)...)
		cmd.Stdin = strings.NewReader(script)
		return cmd
	}
	noError(t, pgbench("", "--initialize", "--scale=10").Run())
	m.startLoad()

	seconds := fmt.Sprint("--time=", int(overloadFor.Seconds()))
	loads := []*exec.Cmd{
		pgbench("", "-n", seconds, "--client=50"),
		pgbench("", "-n", seconds, "--client=10", "--jobs=10", "--connect"),
		pgbench("select count(distinct md5(i::text)) from generate_series(1, 20000) i", "-n", seconds, "--file=-",
			fmt.Sprint("--client=", min(10*runtime.NumCPU(), 25))),
		pgbench("select sum(abalance) from pgbench_accounts; checkpoint", "-n", seconds, "--file=-", "--client=2"),
	}
	var running sync.WaitGroup
	for _, load := range loads {
		running.Go(func() {
			if out, err := load.CombinedOutput(); err != nil {
				t.Errorf("pgbench: %v: %s", err, out)
			}
		})
	}
	running.Wait()
	m.wantSameServer(holder, postmaster)
	m.wantCommits()
}

func TestCatalogLockedForLong(t *testing.T) {
	lockCatalog(t, 2*time.Minute)
}
