package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestServeRefusesBadSettings(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("variables", []byte("AWS_SECRET_ACCESS_KEY=hidden\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{
		"--attach-retention 7":                                      "it has no unit",
		"--attach-password-file p":                                  "requires --attach-primary",
		"--attach-primary hidden":                                   "--attach-primary",
		"--attach-primary password=hidden --attach-password-file p": "remove one of them",
		"--store-credentials-file absent":                           "no such file",
		"--store-credentials-file variables":                        "[default]",
		"--verify-every 7d":                                         "requires --store",
		"--prove-every -1s":                                         "must not be negative",
		"--local-roles a=admin:shop":                                "cannot be limited",
		"--local-roles a=reader:shop,a=reader":                      "contradicts",
		"--only sql":                                                "sql requires --sql",
	} {
		code, err := invoke(t, t.Context(), strings.Fields("serve --data variables/data "+args)...) // no node can start there
		if code != exitUsage || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%s: got %v, want a usage error with %q and no secret", args, err, want)
		}
	}
}

func TestOnlyPartsThatWouldBeRefusedAreDelegated(t *testing.T) {
	for _, c := range []struct {
		root, nodeAccount bool
		delegated         int
	}{{root: true}, {nodeAccount: true}, {delegated: 1}} {
		p := partFlags{sql: "127.0.0.1:5433", verifyEvery: time.Hour, delegateTo: "units"}
		p.endpoint.like.NodeAccount = c.nodeAccount
		own, delegated, err := p.divide(p.parts(slog.Default()), c.root)
		if err != nil || len(delegated) != c.delegated || len(own) != 2-c.delegated {
			t.Errorf("%+v: %d own and %d delegated parts: %v", c, len(own), len(delegated), err)
		}
	}
}

func TestChecksRunWhenDue(t *testing.T) {
	for name, c := range map[string]struct {
		age         time.Duration // of the recorded run
		state, run  error
		least, most int // runs in 30 hours
	}{
		"overdue":         {age: 48 * time.Hour, least: 2, most: 2},
		"after a restart": {age: time.Hour, least: 1, most: 1},
		"no history":      {age: 48 * time.Hour, state: errNothingToCheck},
		"finds a problem": {age: 48 * time.Hour, run: verifyError{errors.New("damaged")}, least: 2, most: 2},
		"cannot run":      {age: 48 * time.Hour, run: errors.New("no server"), least: 8, most: 16},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Hour)
			defer cancel()
			recorded := time.Now().Add(-c.age).UnixMicro()
			runs := 0
			recurringCheck{
				every:   24 * time.Hour,
				log:     slog.New(slog.DiscardHandler),
				sources: func(context.Context) ([]*pb.SourceStatus, error) { return []*pb.SourceStatus{{Name: "default"}}, nil },
				last:    func(context.Context, string) (int64, error) { return recorded, c.state },
				run: func(context.Context, string) error {
					runs++
					return c.run
				},
			}.repeat(ctx)
			if runs < c.least || runs > c.most {
				t.Errorf("%s: %d runs, want %d to %d", name, runs, c.least, c.most)
			}
		})
	}
}
