package s3test

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Version is a version of an object or a delete marker, as a listing shows it. Versioned fills in the last three fields.
type Version struct {
	Key          string
	LastModified time.Time
	Body         []byte `xml:"-"` // nil for a delete marker

	ID       string `xml:"VersionId"` // kept if it is set
	Size     int
	IsLatest bool
}

// Versioned is the Quirk of a bucket with a fixed history, which is given oldest first. It serves listings of versions,
// with pageSize entries each, and reads by version ID.
func Versioned(pageSize int, history []Version) Quirk {
	all := slices.Clone(history)
	slices.Reverse(all)
	slices.SortStableFunc(all, func(a, b Version) int { return strings.Compare(a.Key, b.Key) })
	for i := range all {
		v := &all[i]
		v.ID, v.Size = cmp.Or(v.ID, strconv.Itoa(i)), len(v.Body)
		v.IsLatest = i == 0 || all[i-1].Key != v.Key
	}
	index := func(id string) int { return slices.IndexFunc(all, func(v Version) bool { return v.ID == id }) }
	return func(w http.ResponseWriter, r *http.Request) bool {
		switch q := r.URL.Query(); {
		case q.Has("versioning"):
			fmt.Fprint(w, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
		case q.Has("versions"):
			marker := index(q.Get("version-id-marker"))
			listVersions(w, pageSize, slices.DeleteFunc(slices.Clone(all[marker+1:]), func(v Version) bool {
				return !strings.HasPrefix(v.Key, q.Get("prefix")) || (marker < 0 && v.Key <= q.Get("key-marker"))
			}))
		case q.Has("versionId"):
			v := all[index(q.Get("versionId"))]
			http.ServeContent(w, r, "", v.LastModified, bytes.NewReader(v.Body))
		default:
			return false
		}
		return true
	}
}

func listVersions(w http.ResponseWriter, pageSize int, rest []Version) {
	var page struct {
		XMLName               xml.Name `xml:"ListVersionsResult"`
		IsTruncated           bool
		NextKeyMarker         string
		NextID                string `xml:"NextVersionIdMarker"`
		Version, DeleteMarker []Version
	}
	page.IsTruncated = len(rest) > pageSize
	for _, v := range rest[:min(len(rest), pageSize)] {
		if v.Body == nil {
			page.DeleteMarker = append(page.DeleteMarker, v)
		} else {
			page.Version = append(page.Version, v)
		}
		page.NextKeyMarker, page.NextID = v.Key, v.ID
	}
	_ = xml.NewEncoder(w).Encode(page) // the client has gone
}
