package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/pageapi/access"
	"everpage/pageapi/frames"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// planted is a source whose role, rows, restore point and lease all contain one word.
type planted struct {
	word   string
	server *pgtest.Server
	system string // identifier
	at     pageapi.Position
	rel    pg.RelFork // the same in all sources
	lease  uint64
}

func plant(t *testing.T, n *nodetest.Node, word string) planted {
	t.Helper()
	s := newPrimary(t)
	s.MustSQL(t, "postgres", fmt.Sprintf("create table t as select '%s row'::text as v; create role %[1]s superuser replication login password 'secret'", word))
	n.Must(t, "attach", strings.Replace(s.URI("postgres"), "postgres@", word+"@", 1), "--wait", "--quiet")
	s.MustSQL(t, "postgres", fmt.Sprintf("select pg_create_restore_point('%s')", word))
	s.MustSQL(t, "postgres", "insert into t select * from t")
	rel, err := pg.ParseRel(s.MustSQL(t, "postgres", "select pg_relation_filepath('t')")[0][0])
	noError(t, err)
	client := newClient(t, n)
	r, err := client.Resolve(t.Context(), pageapi.Target{LSN: caughtUp(t, n, s)})
	noError(t, err)
	at := pageapi.Position{Branch: r.Branch, LSN: r.LSN}
	lease, err := client.Lease(t.Context(), pageapi.Lease{Pos: at, Holder: word}, time.Hour)
	noError(t, err)
	return planted{word, s, s.MustSQL(t, "postgres", "select system_identifier from pg_control_system()")[0][0], at, pg.RelFork{RelFileLocator: rel}, lease.ID}
}

// readerRequests has a request about p for each method that a limited certificate may call.
func readerRequests(t *testing.T, p planted) map[string]proto.Message {
	_, csr, err := pki.NewKey()
	noError(t, err)
	branch, lsn := p.at.Branch, uint64(p.at.LSN)
	at, rel, now := &pb.Position{Branch: branch, Lsn: lsn}, pageapi.RelToWire(p.rel), int64(pg.TimestampOf(time.Now()))
	return map[string]proto.Message{
		"PageService/GetPages":            &pb.GetPagesRequest{At: at, Rel: rel, Blocks: []uint32{0}},
		"PageService/GetRelSize":          &pb.GetRelSizeRequest{At: at, Rel: rel},
		"PageService/ListRelations":       &pb.ListRelationsRequest{At: at, Packed: true},
		"PageService/GetSlruSegment":      &pb.GetSlruSegmentRequest{At: at, Slru: 1},
		"PageService/ListSlruSegments":    &pb.ListSlruSegmentsRequest{At: at, Slru: 1},
		"PageService/GetPageHistory":      &pb.GetPageHistoryRequest{At: at, Rel: rel},
		"PageService/GetClusterState":     &pb.GetClusterStateRequest{At: at},
		"PageService/ResolveTarget":       &pb.ResolveTargetRequest{Target: &pb.Target{Branch: branch, Lsn: lsn, Anywhere: true}},
		"PageService/GetFingerprint":      &pb.GetFingerprintRequest{At: at},
		"PageService/LeaseLsn":            &pb.LeaseLsnRequest{Lease: p.lease, Seconds: 3600},
		"PageService/GetShardMap":         &pb.GetShardMapRequest{},
		"PageService/ListChangedBlocks":   &pb.ListChangedBlocksRequest{At: at, AfterLsn: lsn - 1, Shards: []uint32{0}},
		"PageService/ListCommits":         &pb.ListCommitsRequest{At: at, AfterLsn: lsn - 1},
		"BranchService/ListBranches":      &pb.ListBranchesRequest{},
		"BranchService/GetBranch":         &pb.GetBranchRequest{},
		"BranchService/CreateBranch":      &pb.CreateBranchRequest{Name: "billing", At: &pb.BranchPoint{Branch: branch, Lsn: lsn}}, // the name is taken
		"BranchService/ReplaceBranchInit": &pb.ReplaceBranchInitRequest{},
		"BranchService/EndRefresh":        &pb.EndRefreshRequest{},
		"BranchService/RestoreBranch":     &pb.RestoreBranchRequest{},
		"BranchService/ResetBranch":       &pb.ResetBranchRequest{},
		"BranchService/RemoveBranch":      &pb.RemoveBranchRequest{},
		"BranchService/WakeBranch":        &pb.WakeBranchRequest{Epoch: 1, Door: "endpoint:5433"},
		"BranchService/OpenBranch":        &pb.OpenBranchRequest{Epoch: 1},
		"BranchService/SleepBranch":       &pb.SleepBranchRequest{Epoch: 1},
		"BranchService/AppendWAL":         &pb.AppendWALRequest{Epoch: 1},
		"AdminService/Status":             &pb.StatusRequest{},
		"AdminService/Info":               &pb.InfoRequest{},
		"AdminService/ReserveTimeline":    &pb.ReserveTimelineRequest{Branch: branch, ForkLsn: lsn},
		"AdminService/ReportMount":        &pb.ReportMountRequest{Id: "m", Branch: branch, Lsn: lsn, Report: &pb.MountReport{Role: "branch"}},
		"AdminService/ReleaseMount":       &pb.ReleaseMountRequest{Id: "m"},
		"AdminService/CheckMount":         &pb.CheckMountRequest{Id: "m", Lsn: lsn},
		"AdminService/WatchMount":         &pb.WatchMountRequest{Id: "m", Timeline: 1},
		"AdminService/PutFreeSpace":       &pb.PutFreeSpaceRequest{Mount: "m", Last: true},
		"AdminService/GetFreeSpace":       &pb.GetFreeSpaceRequest{Timeline: 1},
		"AdminService/ReadTail":           &pb.ReadTailRequest{Branch: branch, Lsn: lsn},
		"AdminService/ReadWALFile":        &pb.ReadWALFileRequest{Branch: branch, Name: fmt.Sprintf("%016X%08X", uint64(1)<<32, lsn>>24), FromLsn: lsn - 64},
		"AdminService/ListShards":         &pb.ListShardsRequest{},
		"AdminService/ListChunks":         &pb.ListChunksRequest{},
		"AdminService/IssueCertificate":   &pb.IssueCertificateRequest{Request: csr},
		"AdminService/Activity":           &pb.ActivityRequest{Branch: branch, FromUs: now - 600e6, ToUs: now + 60e6, Steps: 1, Relations: 5},
		"AdminService/ListNotable":        &pb.ListNotableRequest{Branch: branch, After: lsn - 1, At: lsn},
		"AdminService/ListWrites":         &pb.ListWritesRequest{Branch: branch, After: lsn - 1, At: lsn, Messages: true},
		"AdminService/ListSources":        &pb.ListSourcesRequest{},
		"BackupService/Backups":           &pb.BackupsRequest{},
		"BackupService/DiskUsage":         &pb.DiskUsageRequest{Branch: branch},
		"BackupService/Retention":         &pb.RetentionRequest{Costs: true},
		"BackupService/ListPoints":        &pb.ListPointsRequest{},

		"AdminService/IssueEndpointCertificate": &pb.IssueEndpointCertificateRequest{Request: csr, Hosts: []string{"localhost"}},
		"AdminService/ListAuthorities":          &pb.ListAuthoritiesRequest{},
	}
}

// callAny calls any method, and returns as text all that the caller learns. A nil request is an empty one.
func callAny(t *testing.T, conn grpc.ClientConnInterface, source, method string, request proto.Message) (string, codes.Code) {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("everpage.v1." + strings.Replace(method, "/", ".", 1)))
	if err != nil {
		t.Error(err)
		return "", codes.Unknown
	}
	empty := func(m protoreflect.MessageDescriptor) proto.Message {
		typ, _ := protoregistry.GlobalTypes.FindMessageByName(m.FullName())
		return typ.New().Interface()
	}
	if request == nil {
		request = empty(d.(protoreflect.MethodDescriptor).Input())
	}
	var header, trailer metadata.MD
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	s, err := conn.NewStream(pageapi.WithSource(t.Context(), source), desc, "/everpage.v1."+method, grpc.Header(&header), grpc.Trailer(&trailer))
	if err != nil {
		return err.Error(), status.Code(err)
	}
	_, _ = s.SendMsg(request), s.CloseSend() // RecvMsg reports their errors
	var text strings.Builder
	for {
		m := empty(d.(protoreflect.MethodDescriptor).Output())
		if err = s.RecvMsg(m); err != nil {
			break
		}
		text.WriteString(prototext.MarshalOptions{}.Format(m))
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return fmt.Sprintln(text.String(), err, header, trailer), status.Code(err)
}

// readFramed reads block 0 as the client would, if it did not check the source beforehand.
func readFramed(t *testing.T, n *nodetest.Node, own *pki.Credentials, source string, at pageapi.Position, rel pg.RelFork) (response string) {
	raw, err := (&link.Dialer{Own: link.Showing(own)}).Dial(t.Context(), n.Address())
	if err != nil {
		t.Error(err)
		return ""
	}
	conn, err := frames.Greet(raw)
	if err != nil {
		t.Error(err)
		return ""
	}
	defer conn.Close()
	var b []byte
	for _, word := range []uint32{at.Branch, uint32(len(source)) << 8, uint32(at.LSN), uint32(at.LSN >> 32), rel.Spc, rel.DB, rel.Rel, 0, 1000} {
		b = binary.LittleEndian.AppendUint32(b, word)
	}
	b = append(append(b, source...), make([]byte, -len(source)&3+4)...)
	if err := conn.Do(t.Context(), b, func(b []byte) error { response = string(b); return nil }); err != nil {
		t.Error(err)
	}
	return response
}

// transcript makes every call about p on a node, and returns by method what came back.
func transcript(t *testing.T, n *nodetest.Node, own *pki.Credentials, source string, p planted) (text map[string]string, code map[string]codes.Code) {
	conn, requests := connectAs(t, n.Address(), own), readerRequests(t, p)
	text, code = map[string]string{"framed": readFramed(t, n, own, source, p.at, p.rel)}, map[string]codes.Code{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for method := range access.Table {
		calls.Go(func() {
			got, c := callAny(t, conn, source, method, requests[method])
			mu.Lock()
			defer mu.Unlock()
			text[method], code[method] = got, c
			if requests[method] == nil && c != codes.PermissionDenied {
				t.Errorf("a reader may call %s, so readerRequests needs a request for it: %s", method, got)
			}
		})
	}
	calls.Wait()
	return text, code
}

func limitedCertificate(t *testing.T, n *nodetest.Node, name string, sources ...string) (*pki.Credentials, string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), name+".pem")
	args := []string{"cert", "issue", name, "--out", file}
	for _, s := range sources {
		args = append(args, "--source", s)
	}
	n.Must(t, args...)
	own, err := pki.Load(pki.Files{Certificate: file})
	noError(t, err)
	return own, file
}

// plantedSources are the sources of a cluster in which a certificate is limited to billing.
type plantedSources struct{ home, billing, secret planted }

// leaks returns what a text reveals of the other sources.
func (sources plantedSources) leaks(text string) []string {
	hidden := []string{sources.home.word, sources.home.system, sources.secret.word, sources.secret.system}
	return slices.DeleteFunc(hidden, func(s string) bool { return !strings.Contains(text, s) })
}

// checkCalls makes every call with that certificate, on each node and for each source.
func (sources plantedSources) checkCalls(t *testing.T, nodes []*nodetest.Node, own *pki.Credentials) {
	var all sync.WaitGroup
	for _, n := range nodes {
		for _, source := range []string{"", "billing", "default"} {
			for _, p := range []planted{sources.home, sources.billing, sources.secret} {
				all.Go(func() {
					text, code := transcript(t, n, own, source, p)
					for method, got := range text {
						if l := sources.leaks(got); len(l) > 0 {
							t.Errorf("%s of source %q tells %q: %.2000q", method, source, l, got)
						}
						noStore := method == "BackupService/Backups"
						noBranch := strings.HasPrefix(method, "BranchService/") && method != "BranchService/ListBranches"
						noMount := method == "AdminService/PutFreeSpace" && strings.Contains(got, "the mount is not registered")
						expected := code[method] == codes.OK || code[method] == codes.PermissionDenied || noStore || noBranch || noMount
						if p == sources.billing && source != "default" && !expected {
							t.Errorf("%s of its own source fails: %s", method, got)
						}
					}
				})
			}
		}
		all.Go(func() {
			hidden, _ := transcript(t, n, own, "zanzibar", sources.secret)
			unknown, _ := transcript(t, n, own, "nonesuch", sources.secret)
			for method, got := range hidden {
				if access.Table[method].Scope != access.WholeCluster && strings.ReplaceAll(got, "zanzibar", "nonesuch") != unknown[method] {
					t.Errorf("%s tells a hidden source from an unknown one:\n%.500q\n%.500q", method, got, unknown[method])
				} else if l := sources.leaks(got); access.Table[method].Scope == access.WholeCluster && len(l) > 0 {
					t.Errorf("%s tells %q: %.2000q", method, l, got)
				}
			}
		})
	}
	all.Wait()
}

// Each named source has one host, so that one of the two nodes forwards its calls.
func TestLimitedCertificates_Slow(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 2, "--replicas", "1")
	n := nodes[0]
	home, billing, secret := plant(t, n, "atlantis"), plant(t, n.Source("billing"), "invoices"), plant(t, n.Source("zanzibar"), "zanzibar")
	own, file := limitedCertificate(t, n, "team", "billing")
	unlimited, _ := limitedCertificate(t, n, "all")

	sources := plantedSources{home, billing, secret}
	t.Run("an unlimited certificate finds what was planted", func(t *testing.T) {
		found := map[string]bool{}
		for _, n := range nodes {
			text, _ := transcript(t, n, unlimited, "zanzibar", secret)
			for method, got := range text {
				found[method] = found[method] || strings.Contains(got, "zanzibar row") || strings.Contains(got, secret.system)
			}
		}
		for _, method := range []string{"framed", "PageService/GetPages", "PageService/GetFingerprint", "AdminService/Status", "AdminService/Info"} {
			if !found[method] {
				t.Errorf("%s does not", method)
			}
		}
	})
	t.Run("no call tells of other sources", func(t *testing.T) {
		n.Must(t, "branch", "create", "zanzibar-dev", "--source", "zanzibar")
		defer n.Must(t, "branch", "rm", "zanzibar-dev")
		for _, command := range []string{"url", "reset", "rm"} {
			refused(t, n, 3, []string{"does not exist"}, "branch", command, "zanzibar-dev", "--tls-cert", file)
		}
		sources.checkCalls(t, nodes, own)
	})
	t.Run("a lease of another source cannot be released", func(t *testing.T) {
		callAny(t, connectAs(t, n.Address(), own), "", "PageService/LeaseLsn", &pb.LeaseLsnRequest{Lease: secret.lease})
		if _, err := newClient(t, n.Source("zanzibar")).Lease(t.Context(), pageapi.Lease{ID: secret.lease, Pos: secret.at}, time.Hour); err != nil {
			t.Error(err)
		}
	})
	t.Run("a lent certificate keeps the limit", func(t *testing.T) {
		admin := pb.NewAdminServiceClient(connectAs(t, n.Address(), own))
		lent, err := pageapi.Certificate(t.Context(), admin, "", "", time.Hour)
		noError(t, err)
		for source, want := range map[string]codes.Code{"billing": codes.OK, "zanzibar": codes.NotFound} {
			if text, code := callAny(t, connectAs(t, n.Address(), lent), source, "AdminService/Info", nil); code != want {
				t.Errorf("%s: %s", source, text)
			}
		}
		if text, code := callAny(t, connectAs(t, n.Address(), own), "", "AdminService/IssueCertificate", &pb.IssueCertificateRequest{Sources: []string{"zanzibar"}}); code != codes.PermissionDenied {
			t.Errorf("it can ask for another limit: %s", text)
		}
	})
	t.Run("commands", func(t *testing.T) {
		for _, args := range [][]string{{"status"}, {"info"}, {"node", "list"}, {"rel", "list"}, {"du"}} {
			if out := nodes[1].Must(t, append(args, "--tls-cert", file, "-o", "json")...); len(sources.leaks(out)) > 0 {
				t.Errorf("%s: %s", args, out)
			}
		}
		wantText(t, n.Must(t, "cert", "list"), "billing", "(all)")
		out := filepath.Join(t.TempDir(), "x.pem")
		refused(t, n, 2, []string{"cannot be limited"}, "cert", "issue", "x", "--role", "admin", "--source", "billing", "--out", out)
		refused(t, n, 2, []string{"invalid source name"}, "cert", "issue", "x", "--source", "", "--out", out)
		refused(t, n, 3, []string{"does not exist"}, "cert", "issue", "x", "--source", "nonesuch", "--out", out)
	})
	t.Run("a forwarded call is the caller's", func(t *testing.T) {
		admin := certificate(t, n, "ann", "admin")
		for i, n := range nodes {
			holder := fmt.Sprint("through node ", i)
			if text, code := callAny(t, connectAs(t, n.Address(), own), "", "PageService/LeaseLsn", &pb.LeaseLsnRequest{Seconds: 3600, Holder: holder}); code != codes.OK {
				t.Fatal(text)
			}
			if text, code := callAny(t, connectAs(t, n.Address(), admin), "billing", "BackupService/SetRetention", &pb.SetRetentionRequest{Seconds: 86400}); code != codes.OK {
				t.Fatal(text)
			}
		}
		st, err := pb.NewAdminServiceClient(connectAs(t, n.Address(), own)).Status(t.Context(), &pb.StatusRequest{})
		noError(t, err)
		owners := map[string]string{}
		for _, l := range st.Leases {
			if strings.HasPrefix(l.Holder, "through") {
				owners[l.Holder] += l.Owner
			}
		}
		if want := map[string]string{"through node 0": "team", "through node 1": "team"}; !maps.Equal(owners, want) {
			t.Errorf("owners of leases: %v", owners)
		}
		eventually(t, "both nodes log the forwarded call, and one the other", func() (bool, string) {
			count := 0
			for line := range strings.Lines(nodes[0].Log() + nodes[1].Log()) {
				if strings.Contains(line, `who="ann (admin)"`) && strings.Contains(line, "call=BackupService/SetRetention source=billing") {
					count++
				}
			}
			return count == 3, fmt.Sprint(count, " lines")
		})
		ctx, err := pageapi.OnBehalfOf(t.Context(), pki.Known(pki.Reader, "all"))
		noError(t, err)
		if _, err := pb.NewAdminServiceClient(connectAs(t, n.Address(), own)).Info(ctx, &pb.InfoRequest{}); status.Code(err) != codes.PermissionDenied {
			t.Errorf("a client that names another caller gets %v", err)
		}
	})
}
