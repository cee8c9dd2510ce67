package objectstore

import (
	"net/url"

	"everpage/cluster/fsm"
)

// sourcesPrefix has the objects of all sources but the default one. Below its key, each is laid out like a whole store.
const sourcesPrefix = "sources"

// SourceKey names a source other than the default one in a data directory and in the object store.
func SourceKey(source fsm.SourceInfo) string { return source.Name + "." + source.ID }

// SourceURL is where in an object store a source has its objects.
func SourceURL(store string, source fsm.SourceInfo) string {
	u, err := url.Parse(store)
	if err != nil || source.ID == "" {
		return store // opening it reports the error
	}
	return u.JoinPath("/", sourcesPrefix, SourceKey(source)).String()
}
