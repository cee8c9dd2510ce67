// Package backup keeps a cluster's history in an object store: its WAL, layers of page versions, and manifests that
// list the layers of each shard. It accesses the cluster, the page store and the primary through interfaces.
//
// The Branch numbers in this package identify lineages, the numbered lines of history. The branches that users create
// are called Named.
package backup
