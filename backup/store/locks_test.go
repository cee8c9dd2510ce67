package store_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/s3test"
)

func TestReviewLocks(t *testing.T) {
	const day, none, denied = 24 * time.Hour, 0, 999
	laterLayer := strings.Replace(layerName, "00000001", "00000002", 1)
	f, s := openFake(t, nil, "")
	for name, age := range map[string]time.Duration{layerName: 90, laterLayer: 40, "keys/k": 90, "layers/foreign.zip": 99} {
		f.ShiftClock(-age * day)
		if err := s.Put(t.Context(), name, store.Bytes(nil)); err != nil {
			t.Fatal(err)
		}
	}
	if got := s.(*store.S3).ReviewLocks(t.Context()); got != nil {
		t.Errorf("without Object Lock: %v", got)
	}
	for _, c := range []struct {
		name string
		days time.Duration // until its lock ends; all others have 20
		want string
	}{
		{"layers/foreign.zip", -1, ""},
		{layerName, -1, layerName + ", which is still needed, ended at"},
		{laterLayer, -1, laterLayer + ", which is still needed, ended at"},
		{"keys/k", 3, "keys/k, which is still needed, ends at"},
		{"keys/k", none, "no lock for keys/k"},
		{"keys/k", denied, "s3:GetObjectRetention"},
	} {
		f.SetQuirk(func(w http.ResponseWriter, r *http.Request) bool {
			days := c.days
			if !strings.HasSuffix(r.URL.Path, c.name) {
				days = 20
			}
			switch q := r.URL.Query(); {
			case q.Has("object-lock"):
				fmt.Fprint(w, "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"+
					"<Rule><DefaultRetention><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>")
			case !q.Has("retention"):
				return false
			case days == none:
				s3test.Refuse(w, http.StatusNotFound, "NoSuchObjectLockConfiguration", "")
			case days == denied:
				s3test.Refuse(w, http.StatusForbidden, "AccessDenied", "")
			default:
				fmt.Fprintf(w, "<Retention><RetainUntilDate>%s</RetainUntilDate></Retention>", time.Now().UTC().Add(days*day).Format(time.RFC3339))
			}
			return true
		})
		got := s.(*store.S3).ReviewLocks(t.Context())
		if len(got) != min(len(c.want), 1) || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
