// Package tabledef reads the definitions of tables from the system catalogs, without a server.
//
// A tuple does not say where its values begin and end. That follows from the lengths and alignments in pg_attribute,
// which a Layout holds. A Table adds the key and the TOAST table. Both are read by a Scanner, and hold for its position.
//
// For example, a row (1, 'Ann') of users (id, name) keeps its two stored values after
//
//	ALTER TABLE users DROP name, ADD credit int DEFAULT 100
//
// The layout then has three attributes. The second is Hidden, but is still needed to skip 'Ann'. The third has the
// Missing value 100, which Layout.Values supplies for tuples that are too old to have the column.
//
// A stored value is the bytes in the tuple, which may be compressed or point into the TOAST table. Its content is the
// plain bytes of the datum, without a length word.
package tabledef
