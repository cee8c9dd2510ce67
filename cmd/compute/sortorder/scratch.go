package sortorder

import (
	"context"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"everpage/cmd/internal/session"
)

// scratch is an empty cluster in a temporary directory. It runs only in single-user mode.
type scratch struct {
	Installation
	dir string
}

func newScratch(ctx context.Context, i Installation) (*scratch, error) {
	dir, err := os.MkdirTemp("", "everpage-sort-")
	if err != nil {
		return nil, err
	}
	s := &scratch{i, dir}
	if err := s.initdb(ctx); err != nil {
		s.remove()
		return nil, err
	}
	return s, nil
}

func (s *scratch) initdb(ctx context.Context) error {
	if s.Account != nil {
		if err := os.Chown(s.dir, int(s.Account.Uid), int(s.Account.Gid)); err != nil {
			return err
		}
	}
	_, err := s.run(ctx, "", "initdb", "--no-sync", "--no-locale", "--encoding=UTF8", "--auth=reject", "--wal-segsize=1", s.dir)
	return err
}

func (s *scratch) remove() { _ = os.RemoveAll(s.dir) } // it has no data

// scratchAnswer finds the version and the order in the output of single-user mode.
var scratchAnswer = regexp.MustCompile(`answer = "([^ "]*) ([0-9a-f]+)"`)

func (s *scratch) sample(ctx context.Context, l Locale) (Sample, error) {
	options := "locale = " + session.Literal(l.Name) // it has no newline, which would end the statement
	if l.Provider == icu {
		options += ", provider = icu"
	}
	if l.Rules != "" {
		options += ", rules = " + session.Literal(l.Rules)
	}
	script := "BEGIN\nCREATE COLLATION tried (" + options + ")\n" +
		"SELECT concat(pg_collation_actual_version('tried'::regcollation), ' ', " + orderSQL("tried") + ") AS answer\nROLLBACK\n"
	out, err := s.run(ctx, script, "postgres", "--single", "-F", "-D", s.dir, "-c", "exit_on_error=on", "-c", "jit=off", "postgres")
	if err != nil {
		return Sample{}, err
	}
	answer := scratchAnswer.FindStringSubmatch(out)
	if answer == nil {
		return Sample{}, fmt.Errorf("unexpected output of postgres: %q", out)
	}
	order, err := hex.DecodeString(answer[2])
	return Sample{Locale: l, Version: answer[1], Order: order}, err
}

func (s *scratch) run(ctx context.Context, input, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(s.Bin, program), args...)
	cmd.Dir, cmd.Env = "/", slices.Concat(s.Env, []string{"LC_ALL=C"})
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.Account}
	var stderr strings.Builder
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		message, _, _ := strings.Cut(stderr.String(), "\n")
		return "", fmt.Errorf("%s: %w: %s", program, err, message)
	}
	return string(out), nil
}
