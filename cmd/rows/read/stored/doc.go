// Package stored reads column values as heap tuples store them, and has a private clone interpret them.
//
// Only PostgreSQL knows the text of every data type, so no value is decoded here. A private clone is a temporary server
// at some position of the history, which nobody else uses. There are two ways to ask one:
//
//   - A Query sends whole tuples of one of its tables. They must be visible in it, since it reads their TOAST values.
//   - A Printer sends the bytes of values, so they may be of any time, provided that the clone has their types.
//
// For example, a row was updated a hundred times. Its versions are read from old pages, Toast fetches their long values,
// and a Printer on one clone turns all of them into text.
package stored
