// Package branchinit prepares the initialization of a branch, its script and its database, and triggers it.
package branchinit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cmd/everpage/internal/branchlist"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// ReadScript reads and checks a script. It returns none for an empty path.
func ReadScript(path string) (string, error) {
	if path == "" {
		return "", nil
	}
	b, err := disk.ReadInput(path)
	script := string(disk.Text(b))
	switch {
	case err != nil:
		return "", err
	case len(script) > command.MaxInit:
		return "", fmt.Errorf("%s is larger than %d KiB", path, command.MaxInit>>10)
	case strings.TrimSpace(script) == "":
		return "", fmt.Errorf("%s is empty", path)
	case !utf8.ValidString(script):
		return "", fmt.Errorf("%s is not UTF-8", path)
	}
	return script, nil
}

// ChooseDatabase checks or fills in the database of a new branch. A developer cannot list the databases.
func ChooseDatabase(ctx context.Context, c *pageapi.Client, service pb.BranchServiceClient, req *pb.CreateBranchRequest) error {
	if req.Database == "" && c.Source() != "" {
		if _, err := service.GetBranch(ctx, &pb.GetBranchRequest{}); status.Code(err) != codes.NotFound { // it is inherited
			return nil
		}
	}
	catalogs, at, err := c.Catalogs(ctx, pageapi.Position{Branch: req.At.Branch, LSN: pg.LSN(req.At.Lsn)})
	var all []pgcatalog.Database
	if err == nil {
		all, err = pgcatalog.Databases(ctx, datadir.CatalogSource(catalogs), at.LSN)
	}
	switch denied := pageapi.CodeOf(err) == pageapi.Denied; {
	case denied && req.Database == "":
		return pageapi.Errorf(pageapi.Invalid, "specify the parent branch with --from, or the branch's database with --database")
	case denied:
		return nil
	case err != nil:
		return err
	}
	var own []string
	for _, d := range all {
		if d.Name == req.Database {
			return nil
		}
		if !d.Template && d.Name != "postgres" {
			own = append(own, d.Name)
		}
	}
	slices.Sort(own)
	switch {
	case req.Database != "":
		return pageapi.Errorf(pageapi.NotFound, "database %q does not exist at %s", req.Database, at.LSN)
	case len(own) == 1 && utf8.ValidString(own[0]):
		req.Database = own[0]
	case len(own) > 0 && req.Init != "":
		return pageapi.Errorf(pageapi.Invalid, "specify the database for --init with --dbname: %s", pg.Text(strings.Join(own, ", ")))
	}
	return nil
}

// Open connects to a branch that has a script, so that the script runs now.
func Open(ctx context.Context, b *pb.Branch, endpoint string, timeout time.Duration) error {
	if !b.HasInit {
		return nil
	}
	config, err := pgconn.ParseConfig(branchlist.New(b, endpoint).URL + "?connect_timeout=0")
	if err != nil {
		return err
	}
	config.DialFunc, config.RuntimeParams = (&net.Dialer{Timeout: timeout}).DialContext, map[string]string{"everpage.source": b.Name}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
		return errors.New(refused.Message)
	} else if err != nil {
		return pageapi.Errorf(pageapi.Unavailable, `could not run the script: check that "everpage sql" is running at %s, or specify its address with --endpoint: %w`, endpoint, err)
	}
	return conn.Close(ctx)
}
