package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"everpage/cluster/pki"
)

// A developer looks for values that the example script has masked, in every way that the role has.
func TestDeveloperCannotFindWhatWasMasked_Slow(t *testing.T) {
	t.Parallel()
	const secret = "planted"
	n, s := newNode(t), newPrimary(t)
	s.MustSQL(t, "postgres", "create database shop", "create database hr", "create role app login password 'secret'")
	s.MustSQL(t, "hr", "create table salaries as select 'planted' as who", "grant all on salaries to public")
	s.MustSQL(t, "shop",
		"create table customers (id int primary key, name text, email text, phone text)",
		"insert into customers select g, 'planted', 'planted' || g % 3 || '@example.org', 'planted' || repeat(md5(g::text), 200) from generate_series(1, 300) g",
		"create index on customers (lower(email))", "create statistics both_columns (mcv) on name, email from customers",
		"create table api_tokens as select 'planted' as token", "create table audit (old text)",
		"create function audit() returns trigger language plpgsql security definer as 'begin insert into audit values (old::text); return new; end'",
		"create trigger audit before update on customers for each row execute function audit()",
		"create materialized view z_emails as select email from customers", "create materialized view a_emails as table z_emails",
		"select lo_from_bytea(4711, 'planted')", "grant select on large object 4711 to public",
		"create extension postgres_fdw", "create extension pageinspect", "create server other foreign data wrapper postgres_fdw",
		"create user mapping for public server other options (password 'planted')", "grant usage on foreign server other to public",
		"alter database shop set lo_compat_privileges = on", "grant select on pg_largeobject to public", "grant execute on function pg_read_binary_file(text) to public",
		"create role branch_taken", "analyze")
	attach(t, n, s)
	s.MustSQL(t, "shop", "select pg_create_restore_point('unmasked')", "select txid_current()")
	unmasked := caughtUp(t, n, s).String()
	d := newEndpoint(t, n)
	staging := d.branch(n, "create", "staging", "--dbname", "shop", "--init", "../../examples/mask.sql")
	want(t, staging, "select min(email) from a_emails", "customer100@example.com")
	d.branch(n, "create", "raw", "--dbname", "shop")

	certificates := map[string]string{}
	for _, name := range []string{"bob", "eve"} {
		certificates[name] = filepath.Join(t.TempDir(), name+".pem")
		n.Must(t, "cert", "issue", name, "--role", "developer", "--source", "staging", "--source", "raw", "--quota", "2", "--out", certificates[name])
	}
	as := func(who string, args ...string) []string { return append(args, "--tls-cert", certificates[who]) }
	fails := func(args ...string) {
		t.Helper()
		if r := n.Run(t.Context(), args...); r.Code == 0 || strings.Contains(r.Stderr, "unknown ") || strings.Contains(r.Stdout+r.Stderr, secret) {
			t.Errorf("everpage %s: exit code %d\n%s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
		}
	}
	mine := d.branch(n, as("bob", "create", "mine", "--from", "staging", "--init", scriptFile(t, "create table ran_as as select session_user::text; alter table customers add note text"))...)
	want(t, mine, "table ran_as", "branch_mine")
	want(t, mine, "select count(*) from customers", "300")
	want(t, withLogin(mine, "postgres.mine", "shop"), "show is_superuser", "off")

	t.Run("SQL", func(t *testing.T) {
		dump := mustQuery(t, mine, `select string_agg(query_to_xml(format('select t::text from %s t', oid::regclass), false, false, '')::text, '')
			from pg_class where relkind in ('r', 'v', 'm') and has_table_privilege(oid, 'select') and relname not in ('pg_stat_activity', 'pg_attribute')`)
		if !strings.Contains(dump, "customer7@example.com") || !strings.Contains(dump, "both_columns") {
			t.Errorf("the dump of all relations lacks the masked rows or their statistics")
		}
		if i := strings.Index(dump, secret); i >= 0 {
			t.Errorf("a relation has the secret: %s", dump[max(0, i-500):i+100])
		}
		for _, sql := range []string{
			"table pg_largeobject", "table pg_statistic", "table pg_authid", "select get_raw_page('customers', 0)",
			"select pg_read_binary_file(pg_relation_filepath('customers'))", "copy customers to program 'true'", "set role everpage_superuser", "set session authorization app",
			"create function f() returns int language internal as 'pg_backend_pid'", "create extension dblink", "alter role branch_mine superuser",
			"select pg_create_physical_replication_slot('x')",
		} {
			if got := rowsOf(t, connectTo(t, mine), sql); !slices.Equal(got, []string{permissionDenied}) {
				t.Errorf("%s: %.100q", sql, got)
			}
		}
		queryFails(t, mine, "alter system set archive_command = 'true'", "42501")
		queryFails(t, withLogin(mine, "branch_mine", "hr"), "table salaries", `database "hr"`)
		queryFails(t, strings.Replace(mine, "branch_mine:", "everpage_superuser.mine:", 1), "select", "password authentication failed")
		queryFails(t, strings.Replace(mine, "branch_mine:", "branch_staging:", 1), "select", "password authentication failed")
		queryFails(t, withLogin(mine, "branch_mine", "staging/shop"), "select", "password authentication failed")
		queryFails(t, mine+"@now?everpage.source=default", "select", "password authentication failed")
		queryFails(t, mine+"?replication=true", "identify_system", "replication")
	})

	t.Run("earlier moments", func(t *testing.T) {
		mustQuery(t, mine, "delete from ran_as")
		want(t, mine+"@now", "select count(*) from customers where email like 'customer%'", "300")
		queryFails(t, mine+"@now", "select lo_get(4711)", "does not exist")
		for _, target := range []string{"unmasked", strings.Replace(unmasked, "/", "%2F", 1)} {
			queryFails(t, mine+"@"+target, "select", "before")
		}
		for _, target := range [][]string{{"unmasked"}, {"--lsn", unmasked}, {"--branch", "1"}, {"--branch", "1", "--lsn", unmasked}} {
			fails(as("bob", append([]string{"branch", "create", "x", "--from", "staging"}, target...)...)...)
			fails(as("bob", append([]string{"branch", "reset", "mine"}, target...)...)...)
		}
	})

	t.Run("commands", func(t *testing.T) {
		for _, source := range []string{"default", "staging", "mine", "raw"} {
			for _, args := range [][]string{
				{"page", "get", "shop.public.customers", "0"}, {"page", "get", "global/1260", "0"}, {"restore", filepath.Join(t.TempDir(), "copy")},
				{"changes"}, {"changes", "customers", "--clones", d.home.Dir}, {"clone", "create", "x", "--clones", d.home.Dir}, {"rel", "list"},
			} {
				fails(as("bob", append(args, "--source", source)...)...)
			}
		}
		for _, args := range [][]string{
			{"create", "x", "--source", "default", "--dbname", "shop"}, {"create", "x", "--from", "raw"}, {"create", "x", "--from", "staging", "--dbname", "hr"},
			{"create", "taken", "--from", "staging", "--endpoint", d.address(), "--init", scriptFile(t, "select 1")},
			{"url", "staging"}, {"reset", "staging"}, {"rm", "staging"},
			{"create", "x", "--from", "staging", "--endpoint", d.address(), "--init", scriptFile(t, "reset session authorization; reset role; select lo_get(4711)")},
		} {
			fails(as("bob", append([]string{"branch"}, args...)...)...)
		}
		for _, args := range [][]string{{"url", "mine"}, {"rm", "mine"}, {"reset", "mine"}, {"create", "x", "--from", "mine"}} {
			fails(as("eve", append([]string{"branch"}, args...)...)...)
		}
		if list := branchList(t, n, as("eve")...); len(list) != 2 {
			t.Errorf("eve sees %+v", list)
		}
	})

	t.Run("calls", func(t *testing.T) {
		own, err := pki.Load(pki.Files{Certificate: certificates["bob"]})
		noError(t, err)
		conn := connectAs(t, n.Address(), own)
		var allowed []string
		protoregistry.GlobalFiles.RangeFilesByPackage("everpage.v1", func(f protoreflect.FileDescriptor) bool {
			for i := range f.Services().Len() {
				service := f.Services().Get(i)
				for j := range service.Methods().Len() {
					m := service.Methods().Get(j)
					ctx := metadata.AppendToOutgoingContext(t.Context(), "everpage-source", "staging")
					stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, fmt.Sprintf("/%s/%s", service.FullName(), m.Name()))
					if err == nil {
						_, _ = stream.SendMsg(dynamicpb.NewMessage(m.Input())), stream.CloseSend() // RecvMsg has the error
						err = stream.RecvMsg(dynamicpb.NewMessage(m.Output()))
					}
					if status.Code(err) != codes.PermissionDenied {
						allowed = append(allowed, string(m.Name()))
					}
				}
			}
			return true
		})
		slices.Sort(allowed)
		// ListAuthorities returns only public certificates, which a developer needs to verify the SQL endpoint.
		if !slices.Equal(allowed, []string{"CreateBranch", "GetShardMap", "ListAuthorities", "ListBranches", "ResolveTarget"}) {
			t.Errorf("a developer may call %v", allowed)
		}
	})

	d.branch(n, as("bob", "create", "second", "--from", "mine")...)
	refused(t, n, 1, []string{"quota of 2"}, as("bob", "branch", "create", "third", "--from", "staging")...)
	n.Must(t, as("bob", "branch", "rm", "second")...)
	want(t, d.branch(n, as("bob", "reset", "mine", "latest")...), "table ran_as", "branch_mine")
	n.Must(t, as("bob", "branch", "rm", "mine")...)

	n.Must(t, "branch", "rm", "raw")
	refused(t, n, 1, []string{"developer bob"}, "attach", newPrimary(t).URI("postgres"), "--source", "raw")

	// A refresh stops at a new column. Once that is accepted, the script runs again, and refuses it too.
	s.MustSQL(t, "shop", "alter table customers add card text default 'planted'")
	caughtUp(t, n, s)
	code := mustName(t, n, 1, "public.customers.card", "branch", "reset", "staging", "latest", "--endpoint", d.address())
	refused(t, n, 1, []string{"card", "keeps its data"}, "branch", "reset", "staging", "latest", "--endpoint", d.address(), "--accept", code)
	for _, uri := range []string{staging, d.branch(n, as("bob", "create", "x", "--from", "staging")...)} {
		queryFails(t, uri, "select card from customers", "does not exist")
	}
	if b, _ := os.ReadFile(d.log); strings.Contains(string(b)+n.Log(), secret) {
		t.Error("a log has the secret")
	}
}
