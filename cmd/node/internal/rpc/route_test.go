package rpc

import (
	"cmp"
	"errors"
	"strings"
	"testing"

	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/pageapi/access"
)

func TestChoose(t *testing.T) {
	named := &fsm.State{}
	for _, name := range []string{"billing", "old", "shop", "zanzibar"} {
		named.Sources = append(named.Sources, &fsm.Source{SourceInfo: fsm.SourceInfo{Name: name, ID: name}})
	}
	named.Sources[1].Removed = 1
	withDefault := *named
	withDefault.Branches = []fsm.Branch{{Number: 1}}
	for _, c := range []struct {
		state       *fsm.State
		limit, name string
		scope       access.Scope
		want        string // the source, or the end of the error
	}{
		{&withDefault, "", "", access.OneSource, "default"},
		{named, "", "", access.OneSource, "--source: billing, shop, zanzibar"},
		{named, "", "", access.SourceOrCluster, "default"},
		{&withDefault, "billing", "", access.OneSource, "billing"},
		{&withDefault, "billing", "", access.SourceOrCluster, "billing"},
		{&withDefault, "billing default", "", access.OneSource, "default"},
		{named, "billing default", "", access.OneSource, "billing"},
		{&withDefault, "billing shop", "", access.OneSource, "--source: billing, shop"},
		{&withDefault, "billing shop", "", access.SourceOrCluster, errNoSource.Error()},
		{&withDefault, "billing", "default", access.SourceOrCluster, errNoSource.Error()},
		{&withDefault, "old", "", access.SourceOrCluster, errNoSource.Error()},
		{&withDefault, "old", "", access.OneSource, "restores it within a day"},
		{&withDefault, "billing", "default", access.OneSource, "to see the sources"},
		{&withDefault, "billing", "zanzibar", access.OneSource, "to see the sources"},
		{&withDefault, "billing", "old", access.OneSource, "to see the sources"},
	} {
		source, err := choose(c.state, pki.Identity{Role: pki.Reader, Sources: strings.Fields(c.limit)}, c.name, c.scope)
		got := cmp.Or(source.Name, "default")
		if err != nil {
			got = err.Error()
		}
		if !strings.HasSuffix(got, c.want) || errors.Is(err, errUnknownSource) != (c.want == "to see the sources") {
			t.Errorf("limit %q, name %q, scope %d: got %q, want %q", c.limit, c.name, c.scope, got, c.want)
		}
	}
}

// Each page read chooses its source.
func TestChooseDoesNotAllocate(t *testing.T) {
	state := &fsm.State{Branches: []fsm.Branch{{Number: 1}}, Sources: []*fsm.Source{{SourceInfo: fsm.SourceInfo{Name: "billing", ID: "1"}}}}
	for _, name := range []string{"", "default", "billing"} {
		if n := testing.AllocsPerRun(10, func() { _, _ = choose(state, pki.Identity{}, name, access.OneSource) }); n != 0 {
			t.Errorf("%q: %v allocations", name, n)
		}
	}
}

// Forwarding sends one request, and finds the messages' types by the method's name.
func TestEveryMethodCanBeRouted(t *testing.T) {
	for method := range routes {
		if _, _, err := messagesOf(method); err != nil {
			t.Errorf("%s: %v", method, err)
		}
	}
	for _, service := range services {
		for _, s := range service.desc.Streams {
			if s.StreamName == "PutFreeSpace" { // it goes to hosts, and is refused without its last request
				continue
			}
			// These are never forwarded.
			if s.ClientStreams && s.StreamName != "GetPages" && s.StreamName != "AppendWAL" && s.StreamName != "ArchiveSegment" {
				t.Errorf("%s has a stream of requests, which routeStream does not support", s.StreamName)
			}
		}
	}
}
