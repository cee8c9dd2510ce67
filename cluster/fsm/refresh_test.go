package fsm

import (
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// withMasked has the branch dev, which the script "mask" has opened.
func withMasked(t *testing.T) (l *line, dev func() *command.NamedBranch) {
	l, dev = withNamed(t)
	l.must(&command.RaiseFormat{Format: OperationsFormat})
	l.must(resetOf(dev(), "mask"))
	l.write("dev", command.Erased)
	return l, dev
}

func refreshOf(b *command.NamedBranch, hidden, script string) *command.StartRefresh {
	c := &command.StartRefresh{Name: hidden, Reset: *resetOf(b, script)}
	c.Reset.Fork = b.Fork + 100
	return c
}

func childOf(parent *command.NamedBranch, name, developer string) *command.PutNamedBranch {
	c := namedBranch(name)
	c.From, c.FromNumber, c.Parent, c.Fork = parent.Name, parent.Number, parent.Number, parent.End
	c.Restricted, c.Owner, c.Quota = developer != "", developer, 9
	return c
}

func TestRefreshRequiresItsFormat(t *testing.T) {
	l, dev := withNamed(t)
	l.must(&command.RaiseFormat{Format: RestoreFormat})
	l.refused(refreshOf(dev(), "next", "mask"), "format 10")
	l.refused(&command.FailRefresh{Name: "dev"}, "format 10")
}

func TestRefreshIsBuiltBesideItsBranch(t *testing.T) {
	l, dev := withMasked(t)
	old := dev()
	start := refreshOf(old, "next", "better")
	l.must(start)
	l.must(start)
	hidden := l.s.Named.Refresh("dev")
	if dev() != old || hidden.Login() != old.Login() || !slices.Contains(l.s.Pins(1), old.Fork) || !slices.Contains(l.s.Pins(1), hidden.Fork) {
		t.Fatalf("branch %+v, refresh %+v, pins %v", dev(), hidden, l.s.Pins(1))
	}
	l.refused(&command.FinishRefresh{Branch: hidden.Number}, "has not finished")
	l.must(childOf(old, "meanwhile", "bob"))
	l.must(epochOf(hidden.Number, 1))
	l.must(&command.OpenNamedBranch{Branch: hidden.Number, Epoch: 1, LSN: 700})
	l.refused(childOf(hidden, "early", "bob"), "does not exist")
	l.refused(resetOf(hidden, "mask"), "concurrently")
	if l.s.Named.Name("meanwhile").Outdated {
		t.Error("a script that is not in use yet has outdated a child")
	}

	l.must(&command.FinishRefresh{Branch: hidden.Number})
	l.must(&command.FinishRefresh{Branch: hidden.Number})
	l.must(start)
	l.must(&command.FailRefresh{Name: "dev", Hidden: "next", Failure: command.RefreshFailure{Reason: "late"}})
	if b := dev(); b.Number != hidden.Number || b.Init != "better" || !b.Open().Fenced || b.FailedRefresh.Reason != "" || l.s.Named.Refresh("dev") != nil {
		t.Errorf("the refreshed branch: %+v", b)
	}
	if !l.s.Named.Number(old.Number).Superseded() || !l.s.Named.Name("meanwhile").Outdated {
		t.Error("the child must keep the old lineage, and be outdated")
	}
}

func TestRefreshEndsWithoutEffect(t *testing.T) {
	restore := func(b *command.NamedBranch) command.Command {
		c := resetOf(b, "mask")
		c.CreatedUS, c.RestoredUS, c.Parent, c.Fork = b.CreatedUS, 9, b.Number, b.End
		return c
	}
	for name, event := range map[string]func(*command.NamedBranch) command.Command{
		"failure": func(*command.NamedBranch) command.Command { return &command.FailRefresh{Name: "dev", Hidden: "next"} },
		"refresh": func(b *command.NamedBranch) command.Command { return refreshOf(b, "later", "mask") },
		"reset":   func(b *command.NamedBranch) command.Command { return resetOf(b, "mask") },
		"removal": func(b *command.NamedBranch) command.Command { return &command.DropNamedBranch{Branch: b.Number} },
		"restore": restore,
	} {
		t.Run(name, func(t *testing.T) {
			l, dev := withMasked(t)
			l.must(refreshOf(dev(), "next", "better"))
			hidden := l.write("next", command.Erased)
			l.must(event(dev()))
			l.refused(&command.FinishRefresh{Branch: hidden.Number}, "canceled")
			if b := dev(); b != nil && b.Init != "mask" {
				t.Errorf("the branch has the script %q", b.Init)
			}
		})
	}
}

func TestFailedRefreshIsRecorded(t *testing.T) {
	l, dev := withMasked(t)
	old, failure := dev(), command.RefreshFailure{AtUS: 1, Reason: "why"}
	l.must(refreshOf(old, "first", "mask"))
	l.must(refreshOf(old, "second", "mask"))
	l.must(&command.FailRefresh{Name: "dev", Hidden: "first", Failure: failure})
	if dev() != old || l.s.Named.Refresh("dev") == nil {
		t.Fatal("the failure of a canceled refresh has had an effect")
	}
	l.must(&command.FailRefresh{Name: "dev", Hidden: "second", Failure: failure})
	if b := dev(); b.Number != old.Number || b.FailedRefresh != failure || !slices.Equal(l.s.Pins(1), []pg.LSN{old.Fork}) {
		t.Errorf("branch %+v, pins %v", b, l.s.Pins(1))
	}
}

func TestRefreshKeepsMounts(t *testing.T) {
	l, dev := withMasked(t)
	l.must(refreshOf(dev(), "next", "mask"))
	hidden := l.write("next", command.Erased)
	l.must(mountAt("copy", dev().Number, 600))
	l.refused(refreshOf(dev(), "later", "mask"), "--abandon-mounts")
	l.refused(&command.FinishRefresh{Branch: hidden.Number}, "--abandon-mounts")
	l.must(&command.FinishRefresh{Branch: hidden.Number, Force: true})
}

func TestLastMaskedSkipsFailedScripts(t *testing.T) {
	l, dev := withMasked(t)
	masked := dev()
	l.must(childOf(masked, "child", ""))
	l.must(resetOf(masked, "mask"))
	l.must(epochOf(dev().Number, 1))
	l.must(&command.OpenNamedBranch{Branch: dev().Number, Epoch: 1, Failure: "unknown column"})
	if got := l.s.Named.LastMasked("dev"); got == nil || got.Number != masked.Number {
		t.Errorf("with a child: %+v", got)
	}
	l.must(&command.DropNamedBranch{Branch: l.s.Named.Name("child").Number})
	if got := l.s.Named.LastMasked("dev"); got != nil {
		t.Errorf("without a child: %+v", got)
	}
}

func TestDevelopersDoNotGetUnacceptedColumns(t *testing.T) {
	l, dev := withMasked(t)
	reset := resetOf(dev(), "mask")
	reset.Unaccepted.Names = []string{"public.secret"}
	l.must(reset)
	l.must(childOf(l.write("dev", command.Erased), "plain", ""))
	remasked := childOf(dev(), "remasked", "")
	remasked.Init = "another"
	l.must(remasked)
	l.refused(childOf(dev(), "x", "bob"), "added after")
	l.refused(childOf(l.write("plain", ""), "x", "bob"), "added after")
	l.must(childOf(l.write("remasked", command.Erased), "x", "bob"))
}

func TestDevelopersReach(t *testing.T) {
	const now = 5
	l, dev := withMasked(t)
	l.must(childOf(dev(), "team", ""))
	for _, c := range []struct {
		certificate command.Certificate
		want        bool
	}{
		{command.Certificate{Sources: "other dev", Quota: 1, Expires: 9}, true},
		{command.Certificate{Sources: "team", Quota: 1, Expires: 9}, true},
		{command.Certificate{Sources: "default", Quota: 1, Expires: 9}, false},
		{command.Certificate{Sources: "dev", Quota: 1, Expires: 9, Revoked: true}, false},
		{command.Certificate{Sources: "dev", Quota: 1, Expires: 1}, false},
	} {
		l.s.Security.Certificates = []command.Certificate{c.certificate}
		if got := DevelopersReach(l.s, "dev", now); got != c.want {
			t.Errorf("%+v: got %v", c.certificate, got)
		}
	}
	l.must(childOf(l.write("team", ""), "mine", "bob"))
	if !DevelopersReach(l.s, "dev", now) {
		t.Error("a developer's branch must count after the certificate has expired")
	}
}
