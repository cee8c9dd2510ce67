package undo

import "fmt"

// unpublished returns the statements that write a step's rows.
func (o *restoration) unpublished(_ *step, write string) string { return write }

// lockAdvice says what to do if the server's lock table is too small for the undo.
func (o *restoration) lockAdvice() string {
	return fmt.Sprintf("The undo writes %d tables in one transaction. Raise max_locks_per_transaction.", len(o.plan.batches))
}
