package retain

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/pflag"

	"everpage/cmd/everpage/internal/call"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Flags are the parts of the retention policy that are independent of the horizon.
type Flags struct {
	daily, monthly uint32
	zone, wal      string
}

// Add defines the flags.
func (k *Flags) Add(f *pflag.FlagSet) {
	f.Uint32Var(&k.daily, "daily", 0, "`number` of days whose final state is kept")
	f.Uint32Var(&k.monthly, "monthly", 0, "`number` of months whose final state is kept")
	f.StringVar(&k.zone, "timezone", "", "time `zone` in which days end, such as Europe/Berlin (at first: the primary's, or else UTC)")
	f.StringVar(&k.wal, "wal", "", "`duration` for which WAL is kept in the object store, or forever")
	for _, name := range []string{"daily", "monthly", "timezone", "wal"} { // a flag that is left out must keep its value
		_ = f.SetAnnotation(name, values.CommandLineOnly, []string{"true"})
	}
}

// Request contains only what the command line specifies.
func (k *Flags) Request(f *pflag.FlagSet, args []string) (req *pb.SetRetentionRequest, err error) {
	req = &pb.SetRetentionRequest{KeepWindow: true}
	if len(args) == 1 {
		if req, err = ParseWindow(args[0]); err != nil {
			return nil, err
		}
	}
	if f.Changed("daily") {
		req.Daily = &k.daily
	}
	if f.Changed("monthly") {
		req.Monthly = &k.monthly
	}
	if f.Changed("timezone") {
		if zone, err := values.ParseZone(k.zone); err == nil { // the node decides; this only corrects the case
			k.zone = zone.String()
		}
		req.TimeZone = &k.zone
	}
	if f.Changed("wal") {
		req.KeepWalSeconds = new(uint64)
		*req.KeepWalSeconds, err = ParseWAL(k.wal)
	}
	if req.KeepWindow && !changesKeep(req) {
		return nil, errors.New("specify a retention such as 7d, or one of --daily, --monthly, --timezone and --wal")
	}
	return req, err
}

func changesKeep(req *pb.SetRetentionRequest) bool {
	return req.Daily != nil || req.Monthly != nil || req.TimeZone != nil || req.KeepWalSeconds != nil
}

// Prepare checks that the cluster understands a request, chooses the time zone if the policy needs its first
// one, and finds out what the request deletes. primaryZone returns nil if that is not known.
func Prepare(ctx context.Context, c *pageapi.Client, req *pb.SetRetentionRequest, primaryZone func() *time.Location) (d Deletion, err error) {
	current, err := call.Backup(ctx, c, pb.BackupServiceClient.Retention, &pb.RetentionRequest{})
	if err != nil {
		return d, err
	}
	if req.TimeZone == nil && current.Keep.GetTimeZone() == "" && req.GetDaily()+req.GetMonthly() > 0 {
		req.TimeZone = new("UTC")
		if zone := primaryZone(); zone != nil {
			if _, err := time.LoadLocation(zone.String()); err == nil { // not a POSIX offset
				*req.TimeZone = zone.String()
			}
		}
	}
	return deletionBy(ctx, c, req, current), nil
}
