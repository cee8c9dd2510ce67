package sqlscript

import "fmt"

// Pending is a list of statements that the destination composes in one part of a transaction and runs in a later one,
// usually to reinstate a definition. Its value names the setting that holds the list, such as "everpage.later". The list
// needs no preparation, and forgets the additions of a subtransaction that is rolled back.
type Pending string

// Add returns a PL/pgSQL statement that appends to the list. statements is an SQL expression for their text, or NULL.
func (p Pending) Add(statements string) string {
	return fmt.Sprintf("PERFORM pg_catalog.set_config('%s', pg_catalog.concat(%s, %s, ';'), true);\n", p, p.text(), statements)
}

// Run returns PL/pgSQL statements that run the list in order, and empty it.
func (p Pending) Run() string {
	return fmt.Sprintf("EXECUTE coalesce(%s, '');\nSET LOCAL %s = '';\n", p.text(), p)
}

func (p Pending) text() string { return fmt.Sprintf("pg_catalog.current_setting('%s', true)", p) }
