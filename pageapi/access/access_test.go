package access

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"google.golang.org/grpc"

	"everpage/cluster/pki"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// TestEveryMethodHasARule: a method that is forgotten here could be called by nobody, and one that is gone would hide a typing error.
func TestEveryMethodHasARule(t *testing.T) {
	left := maps.Clone(Table)
	for _, service := range []grpc.ServiceDesc{pb.PageService_ServiceDesc, pb.AdminService_ServiceDesc, pb.BackupService_ServiceDesc, pb.NodeService_ServiceDesc, pb.BranchService_ServiceDesc} {
		name := service.ServiceName[len("everpage.v1."):] + "/"
		var methods []string
		for _, m := range service.Methods {
			methods = append(methods, name+m.MethodName)
		}
		for _, s := range service.Streams {
			methods = append(methods, name+s.StreamName)
		}
		for _, m := range methods {
			if len(Table[m].Roles) == 0 {
				t.Errorf("%s has no role that may call it", m)
			}
			delete(left, m)
		}
	}
	if len(left) > 0 {
		t.Errorf("there are rules for methods that don't exist: %v", slices.Sorted(maps.Keys(left)))
	}
}

// TestHarm: what destroys a history, tells secrets or makes somebody a node.
func TestHarm(t *testing.T) {
	for _, method := range []string{
		"AdminService/Detach", "AdminService/Attach", "AdminService/DropHistory", "AdminService/SetNode", "AdminService/SetCluster", "BackupService/SetRetention",
		"BackupService/CollectGarbage", "NodeService/Propose", "NodeService/Join", "NodeService/FetchWAL", "AdminService/MakeToken", "AdminService/RotateSecrets",
	} {
		for _, role := range []pki.Role{pki.Nobody, pki.Status, pki.Reader} {
			var denied *DeniedError
			if err := Check(pki.Known(role, "x"), method); !errors.As(err, &denied) {
				t.Errorf("%q may call %s: %v", role, method, err)
			}
		}
	}
	for _, method := range []string{"PageService/GetPages", "PageService/GetClusterState", "AdminService/ReadTail", "PageService/ListRelations"} {
		if Check(pki.Known(pki.Status, "x"), method) == nil {
			t.Errorf("status may call %s, which tells of data", method)
		}
	}
	for _, method := range []string{"NodeService/FetchSecrets", "AdminService/MakeToken", "AdminService/IssueCertificate"} {
		if Check(pki.Known(pki.Anybody, "x"), method) == nil {
			t.Errorf("who came without TLS may call %s", method)
		}
	}
	if Check(pki.Known(pki.Admin, "x"), "NodeService/Propose") == nil {
		t.Error("an administrator may speak for a node")
	}
	if Check(pki.Known(pki.Owner, "x"), "PageService/NoSuchMethod") == nil {
		t.Error("a method without a rule may be called")
	}
}

func TestDelegate(t *testing.T) {
	owner, reader := pki.Known(pki.Owner, "root"), pki.Identity{Role: pki.Reader, Name: "app", Sources: []string{"billing"}}
	node, anybody := pki.Known(pki.Node, "node1"), pki.Known(pki.Anybody, "10.0.0.1:1")
	for _, c := range []struct {
		peer, client pki.Identity
		method       string
		want         pki.Role // Nobody: it is denied
	}{
		{node, owner, "AdminService/Attach", pki.Owner},
		{node, reader, "AdminService/Status", pki.Reader},
		{anybody, anybody, "AdminService/Detach", pki.Anybody},
		{anybody, owner, "AdminService/Attach", pki.Admin},
		{anybody, owner, "AdminService/IssueCertificate", pki.Nobody},
		{node, owner, "NodeService/FetchWAL", pki.Nobody},
		{reader, owner, "AdminService/Info", pki.Nobody},
		{pki.Known(pki.Admin, "ann"), owner, "AdminService/Attach", pki.Nobody},
		{pki.While(pki.Node, "node2", func() error { return errors.New("revoked") }), owner, "AdminService/Info", pki.Nobody},
	} {
		got, err := Delegate(c.peer, c.client, c.method)
		if denied := err != nil; denied != (c.want == pki.Nobody) || !denied && (got.Role != c.want || got.Name != c.client.Name || !slices.Equal(got.Sources, c.client.Sources)) {
			t.Errorf("%s for %s, %s: %+v, %v", c.peer, c.client, c.method, got, err)
		}
	}
}
