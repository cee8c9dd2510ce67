// Command bench measures Everpage and its baselines on this machine: a standby and pgBackRest that follow the same
// primary, PostgreSQL's crash recovery of the same WAL, and a TCP echo of the same bytes. docs/CONTRIBUTING.md says how
// to use it. The notes in results.md give the method of each row, and the comments of each part add what they lack.
//
//	go run ./deploy/test/bench [-quick] [-only PARTS] [-out DIR [-page FILE]] [-against DIR]
//
// It leaves no process running. Apart from the results, it keeps only generated WAL in the cache of the test servers.
// Results are stored by part, so all rows of one table come from one run.
//
// The files in the directory of -shop must have the shop's tables and its function "key", and each transaction of their
// load must add 1 to an order's total.
//
// # What limits the figures
//
// These are the causes that profiles have shown. All processes share the machine's cores, so the nodes' work also slows
// the server that is measured, and three nodes cost more than one, since each ingests all WAL.
//
// On a small disk, the cost of a missed page is spread over FUSE, the network, Pebble and redo. The node has the largest
// part, since it reads and decompresses a block of 32 KiB. A small limit forces eviction at once, while the baseline only
// dirties buffers. Each scattered page needs a hole of its own, and on ext4 with "discard" and no journal each hole waits
// for the device. The longest reads of a cached row wait for the inode's lock behind a write that eviction delays. Even
// with all pages local, each page write, WAL sync and read beyond memory is a FUSE request, and pages are cached twice.
// PostgreSQL 15 also asks for a file's size before it adds each page.
//
// A failover is mostly the lock's period, HAProxy's checks and logins on a cold server. A synchronous commit waits for
// one write and one fdatasync, as with a standby, and for its records to be checked.
//
// A cached read is mostly waking a thread on each side, and pipelined ones are copying and encryption. Many nodes share
// fewer wake-ups and system calls than one busy node. During ingest, reads wait for a core and not for a lock. A read
// without an LSN needs a round of questions, and ends the nodes' batches, so that each then pays for every commit.
//
// A first read by key loads one block if its history is compacted, and otherwise one from each table since the page's
// last image. A first scan decompresses nearly the whole history of a relation, because a page's versions are adjacent.
// The steps of a clone's start run in sequence, so that no client reaches it before it is durable.
//
// Under a lasting load, the largest cost is compressing WAL for the archive. Faster encoders store a tenth more, except
// for libzstd, which needs cgo. Small records are paced by the one goroutine that decodes them, so more than three cores
// help little. It also encodes the writes of each commit, which only a format that keeps them in the commit index would
// avoid. With page images, compression dominates. Small asynchronous commits cost 20 batches a second, whatever their
// size. A node that is saturated uses more disk, because WAL and versions stay until they are uploaded and trimmed.
//
// In a cluster, even a node without pages receives, spools and checks all WAL. The busiest one also feeds others, and
// archives what late helpers have left. At rest, the timers of Raft and gossip wake each process; longer intervals would
// slow the detection of failures.
//
// A restore from a distant store first waits for round trips, and then for the cores, so larger requests gain nothing.
// A scan from the store reads all deltas since an image layer; closer image layers would cost over a tenth more storage.
// Every upload opens each table of the page store to see whether it has new versions.
//
// A large undo writes for as long as the accident did, after the node has built each changed page. A diff of scattered
// rows amounts to two first scans. To find a job, "changes" lists every commit of its span twice, and it reads the
// commits of any load that fills less than half of the span.
package main
