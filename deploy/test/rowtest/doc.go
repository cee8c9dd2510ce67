// Package rowtest checks the commands changes, diff and undo against two oracles. It shares no code with the commands
// and sees only their JSON.
//
// A Workload interleaves scripted traps with random transactions. One goroutine drives all sessions, so a seed fixes the
// order of statements and commits. The oracles are:
//
//   - logical decoding with REPLICA IDENTITY FULL, reduced to each transaction's net change. It knows which old row
//     became which new row, but needs wal_level = logical and does not see truncated or rewritten rows;
//   - a full comparison of clones before and after the commit. It sees every row, at any wal_level.
//
// A Checker compares the oracles with each other and the commands with both. As a negative control it also falsifies
// each answer that it accepted, and fails if a falsified answer passes too.
package rowtest
