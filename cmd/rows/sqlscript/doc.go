// Package sqlscript has the pieces of SQL that undo and rescue share. Both write to a user's database, the destination,
// in one transaction, either through a connection or as a script that psql runs later. So a piece is text, and whatever
// depends on the destination is decided by that text when it runs.
//
// # Settings
//
// The transaction needs two sets of settings. Old values arrive as text, which only fixed settings read back exactly. But
// defaults, generated columns and indexes must be computed as for the application, under the database's own settings.
// For example, an index on day_of(created) has other entries in UTC than in Tokyo. A transaction therefore has this form:
//
//	Begin                 saves the database's settings, and adopts the fixed ones
//	COPY                  reads the old values into a temporary table
//	UseDatabaseSettings
//	INSERT ... SELECT     writes the rows
//	UseFixedSettings
//	CheckWritten          fails if the roles differ in a setting on which a written table may depend
//	COMMIT
package sqlscript
