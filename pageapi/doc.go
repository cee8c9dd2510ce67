// Package pageapi is the client and the server of Everpage's page service, which returns any page of a PostgreSQL
// database cluster as it was at any LSN in the retained history. docs/reference/page-api.md has a complete program, and
// says how another module imports this package.
//
// # Reading pages
//
// [NewClientWith] makes a [Client] with a certificate; on a node's machine [NewClient] needs none. [Client.Pages] reads
// blocks at a [Position], which is a lineage and an LSN. A page at LSN L reflects every WAL record that ends at or
// before L. [Client.Resolve] turns a time, a transaction ID or a restore point into a position, and [Client.Lease]
// protects a position from garbage collection.
//
// # Lineages
//
// A lineage is a numbered line of history. A failover or a restore in place forks a new one, and main is the source's
// current one. The numeric fields and parameters named Branch in this package are lineage numbers.
//
// # Errors and retries
//
// The client sends each block to a node that stores it, follows changes of the shard map and failovers of the primary,
// and tries other replicas when a node is slow, down or returns a damaged page. It returns an error when none of that
// helps; [CodeOf] classifies it. The methods of Client do not wait for a cluster that is down. A [Snapshot] waits for a
// minute, and a [Reader] until its context is done.
//
// # Dependencies
//
// Build with -tags everpage_client to leave out Pebble, which package wal otherwise imports for the nodes' WAL spool.
//
// # Serving pages
//
// [Server] implements the gRPC service on top of [Pages]. Only nodes need it.
package pageapi
