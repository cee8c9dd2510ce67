package sqlproxy

import (
	"context"
	"strings"
	"testing"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/wal/pg"
)

// branchBackend adds branches to a backend.
type branchBackend struct {
	Backend
	databases map[string]string // by branch
}

func (b branchBackend) Branch(_ context.Context, name string) (*Branch, error) {
	if database, ok := b.databases[name]; ok {
		return &Branch{Name: name, Database: database}, nil
	}
	return nil, nil
}

func TestChoiceOfBranch(t *testing.T) {
	src := twin("default", nil, nil)
	src.rights = func(context.Context, Moment, pg.Oid) (*rights.State, error) {
		return &rights.State{Roles: map[pg.Oid]rights.Role{1: {Name: "ann.dev"}, 2: {Name: "branch_taken"}}}, nil
	}
	p := &Proxy{Config: several(map[string]fakeSource{"default": src, "billing": twin("billing", nil, nil)})}
	p.Backend = branchBackend{p.Backend, map[string]string{"dev": "shop", "taken": "shop", "slash": "dev/x", "at": "a@b"}}
	defer p.running.Wait()
	long := strings.Repeat("r", 63)
	for _, c := range []struct{ user, database, options, want string }{ // want: branch, role, database and target
		{"branch_dev", "other", "", "dev branch_dev other"},
		{"branch_dev", "shop@0/16", "", "dev branch_dev shop 0/16"},
		{"a.b.dev", "shop", "", "dev a.b shop"},
		{long + ".dev", "shop", "", "dev " + long + " shop"},
		{"branch_taken.dev", "shop", "", "dev branch_taken shop"},
		{"branch_at", "a@b", "", "at branch_at a@b"},
		{"branch_slash", "dev/x", "", "slash branch_slash dev/x"},
		{"branch_taken", "shop", "", "taken branch_taken shop"},

		{"branch_dev", "dev/shop@now", "", "dev branch_dev shop now"},
		{"branch_dev", "dev%2Fshop", "", "dev branch_dev shop"},
		{"branch_taken", "dev/", "", "dev branch_taken shop"},
		{"app.dev", "dev/shop", "", "dev app shop"},
		{"ann.dev", "dev/shop", "", "dev ann.dev shop"},
		{"app.dev", "shop", "-c everpage.source=dev", "dev app.dev shop"},

		{"ann.dev", "shop@now", "", ""},
		{"ann.dev", "default/shop@now", "", ""},
		{"branch_taken", "shop@now", "", ""},
		{"app.dev", "shop@now", "-c everpage.source=billing", ""},
		{"app.billing", "shop@now", "", ""},
		{"app.none", "shop", "", ""},
		{".dev", "shop", "", ""},
	} {
		w, err := parseWanted(map[string]string{"user": c.user, "database": c.database, "options": c.options})
		if err != nil {
			t.Fatal(err)
		}
		before, got := w, ""
		b, err := p.findBranch(t.Context(), []string{"billing", "default"}, &w)
		if b != nil {
			got = strings.TrimSpace(strings.Join([]string{b.Name, w.user, w.database, w.target}, " "))
		}
		if err != nil || got != c.want || b == nil && w != before {
			t.Errorf("%+v: got %q, %+v and error %v", c, got, w, err)
		}
	}
}

func TestLoginWithoutCreateDBIsConfined(t *testing.T) {
	b := &Branch{Login: "branch_dev", Database: "shop", Restricted: true}
	for w, admitted := range map[wanted]bool{
		{user: "branch_dev", database: "shop"}: true, {user: "branch_dev", database: "hr"}: false, {user: "app", database: "shop"}: false,
	} {
		if err := b.authorize(w, func(string) (bool, bool, error) { return false, true, nil }); (err == nil) != admitted {
			t.Errorf("%s in %s: %v", w.user, w.database, err)
		}
	}
}
