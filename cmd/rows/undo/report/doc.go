// Package report holds the result of an undo, and prints it as text, JSON or CSV. It reads neither the history nor a
// database: package apply fills a Report. Package undo describes how the stages fit together.
//
// A report accounts for the work of the undone transactions. Each row or object is one of these:
//
//   - written or restored. A row is merged if other transactions updated it too, and their columns stay.
//   - in conflict: reverting it would harm later work. Unless conflicts are skipped, the report is Blocked, and
//     nothing was written.
//   - undone already.
//   - left out, because it was not selected or cannot be restored. The first lines say so.
//   - kept, because an undo does not drop what the transactions created.
//
// The transactions are those that the user has selected to undo, and the program is the SQL transaction that does it. An
// object is anything that DDL creates. The history is the WAL and the pages that Everpage keeps. Names such as Merge,
// SkipConflicts and TrustKeys are fields of apply.Options or plan.Options, and stand for the flags --merge and so on.
//
// For example, the text of an undo that skips one conflict is:
//
//	TABLE         INSERTED  UPDATED  DELETED
//	public.users  0         1        0
//
//	shop.public.users: changes credit (1 row)
//	  update  id=1  credit: 0 -> 100
//
//	Rows in conflict that are left alone: 1
//	  public.users id=2: a later transaction updated the row (transaction 760)
package report
