package main

import (
	"cmp"
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
)

// runInfo records the machine and the code that one invocation measured.
type runInfo struct {
	Began     time.Time `json:"began"`
	Commit    string    `json:"commit"`
	Modified  bool      `json:"modified"` // the checkout had uncommitted changes
	CPU       string    `json:"cpu"`
	Cores     int       `json:"cores"`
	MemoryGiB float64   `json:"memory_gib"`
	Kernel    string    `json:"kernel"`
	Go        string    `json:"go"`
	Postgres  string    `json:"postgres"`
	LoadStart string    `json:"load_start"` // load averages before the run
	Runs      int       `json:"runs"`
	Seed      int64     `json:"seed"`

	WithoutProfile bool `json:"without_profile,omitempty"` // the binary lacks profile-guided optimization
}

// describeRun describes a run of the given binary, or of this checkout if binary is empty.
func describeRun(ctx context.Context, b *bench, binary string) (runInfo, error) {
	r := runInfo{Began: time.Now().UTC(), Cores: runtime.NumCPU(), Go: runtime.Version(), Runs: b.runs, Seed: b.seed, LoadStart: load(), CPU: cpuModel()}
	if binary == "" {
		r.Commit, r.Modified = git(ctx, "rev-parse", "HEAD"), git(ctx, "status", "--porcelain", "--untracked-files=no") != ""
	} else {
		info, err := buildinfo.ReadFile(binary)
		if err != nil {
			return r, fmt.Errorf("-binary: %w", err)
		}
		r.Go = info.GoVersion
		for _, s := range info.Settings {
			switch s.Key {
			case "vcs.revision":
				r.Commit = s.Value
			case "vcs.modified":
				r.Modified = s.Value == "true"
			}
		}
	}
	var u unix.Utsname
	if unix.Uname(&u) == nil {
		r.Kernel = unix.ByteSliceToString(u.Release[:])
	}
	var si unix.Sysinfo_t
	if unix.Sysinfo(&si) == nil {
		r.MemoryGiB = float64(si.Totalram) * float64(si.Unit) / (1 << 30)
	}
	bin, err := postgres.Fetch(ctx, pgtest.DefaultMajor)
	if err != nil {
		return r, err
	}
	r.Postgres, err = postgres.Release(ctx, bin)
	return r, err
}

func (r runInfo) machine() string {
	return fmt.Sprintf("%s, %d cores, %.0f GiB of memory, Linux %s, %s, PostgreSQL %s", r.CPU, r.Cores, r.MemoryGiB, r.Kernel, r.Go, r.Postgres)
}

func (r runInfo) revision() string {
	commit := cmp.Or(r.Commit[:min(7, len(r.Commit))], "unknown")
	if r.Modified {
		commit += " (modified)"
	}
	if r.WithoutProfile {
		commit += ", built without the profile"
	}
	return commit
}

func builtWithoutProfile(binary string) bool {
	info, err := buildinfo.ReadFile(binary)
	return err == nil && !slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool { return s.Key == "-pgo" })
}

// git returns the output of a git command, or "" outside a repository.
func git(ctx context.Context, args ...string) string {
	out, err := exec.CommandContext(ctx, "git", args...).Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

func cpuModel() string {
	b, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return runtime.GOARCH
	}
	for line := range strings.SplitSeq(string(b), "\n") {
		if name, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return runtime.GOARCH
}

func load() string {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	return strings.Join(strings.Fields(string(b))[:3], " ")
}
