// Package retain reads and presents the retention policy: what a change deletes, the kept points, and what they cost.
package retain

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"everpage/cluster/command"
	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// ParseWindow reads 7d, '1 month', 100GB or forever. A plain number and the unit M could be a time or a size, and
// are refused.
func ParseWindow(text string) (*pb.SetRetentionRequest, error) {
	text = strings.TrimSpace(text)
	if strings.EqualFold(text, "forever") {
		return &pb.SetRetentionRequest{}, nil
	}
	switch d, err := values.ParseSpan(text); {
	case err == nil && d < time.Second:
		return nil, fmt.Errorf("invalid retention %q: it must be at least a second", text)
	case err == nil:
		return &pb.SetRetentionRequest{Seconds: uint64((d + time.Second - 1) / time.Second)}, nil
	case errors.Is(err, values.ErrAmbiguousUnit):
		return nil, fmt.Errorf("invalid retention %q: %w", text, err)
	}
	const forms = "use a duration of up to 100 years such as 7d or '1 month', an amount of WAL such as 100GB, or forever"
	if _, err := strconv.ParseInt(text, 0, 64); err == nil || strings.Trim(text, "0123456789") == "" {
		return nil, fmt.Errorf("invalid retention %q: it has no unit; %s", text, forms)
	}
	n, err := pg.ParseSize(strings.TrimSuffix(text, " of WAL"))
	if err != nil || n == 0 || strings.HasSuffix(text, "m") { // minutes that are out of range are not megabytes
		return nil, fmt.Errorf("invalid retention %q: %s", text, forms)
	}
	return &pb.SetRetentionRequest{WalBytes: uint64(n)}, nil
}

// ParseWAL reads for how long WAL is kept, and returns seconds.
func ParseWAL(text string) (uint64, error) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "0", "0d", "none", "off":
		return 0, nil
	case "forever":
		return foreverSeconds, nil
	}
	req, err := ParseWindow(text)
	if err != nil || req.Seconds == 0 {
		return 0, fmt.Errorf("invalid --wal %q: use a duration such as 7d or '1 month', forever, or 0", text)
	}
	return req.Seconds, nil
}

const foreverSeconds = uint64(command.Forever / time.Second)

// WindowText prints the first argument of everpage retention set.
func WindowText(seconds, bytes uint64) string {
	return (&command.SetRetention{Retention: time.Duration(seconds) * time.Second, Bytes: bytes}).String()
}

// Policy is a retention policy, as commands print it.
type Policy struct {
	Seconds    uint64 `json:"seconds"`
	Bytes      uint64 `json:"wal_bytes"`
	Daily      uint32 `json:"daily"`
	Monthly    uint32 `json:"monthly"`
	TimeZone   string `json:"timezone,omitempty"`
	WALSeconds uint64 `json:"keep_wal_seconds"`
}

// PolicyOf collects a policy from the fields of a response. keep may be nil.
func PolicyOf(seconds, bytes uint64, keep *pb.KeepPolicy) Policy {
	return Policy{seconds, bytes, keep.GetDaily(), keep.GetMonthly(), keep.GetTimeZone(), keep.GetWalSeconds()}
}

// Window prints how much continuous history is kept.
func (p Policy) Window() string { return WindowText(p.Seconds, p.Bytes) }

// Details describes what else is kept. Each line ends with a newline.
func (p Policy) Details() (text string) {
	if p.Daily+p.Monthly > 0 {
		text = fmt.Sprintf("%d daily and %d monthly points are kept; days end in time zone %s\n", p.Daily, p.Monthly, cmp.Or(p.TimeZone, "UTC"))
	}
	switch {
	case p.WALSeconds == foreverSeconds:
		text += "WAL is kept forever\n"
	case p.WALSeconds > 0:
		text += fmt.Sprintf("WAL is kept for %s\n", secondsInWords(p.WALSeconds))
	}
	return text
}

func secondsInWords(seconds uint64) string {
	return values.SpanInWords(time.Duration(seconds) * time.Second)
}

// Time is printed as PostgreSQL prints it.
type Time pg.Timestamp

func (t Time) String() string { return values.Time(pg.Timestamp(t)) }

// MarshalText implements encoding.TextMarshaler.
func (t Time) MarshalText() ([]byte, error) { return []byte(t.String()), nil }
