package objects

import "everpage/wal/pg"

// This file lists the further catalogs that count towards the digest of an object, so that a changed comment, for
// example, makes it an altered one.

// property is a system catalog whose rows are no objects, but belong to the definition of one.
type property struct {
	catalog pg.Oid
	columns string       // those that are hashed, separated by blanks
	object  func(row) ID // returns the object that a row belongs to
}

var properties = []property{
	{2609, "classoid objoid objsubid description", described},                                                    // pg_description
	{2396, "classoid objoid description", described},                                                             // pg_shdescription
	{3596, "classoid objoid objsubid provider label", described},                                                 // pg_seclabel
	{2224, "seqrelid seqtypid seqstart seqincrement seqmin seqmax seqcache seqcycle", by(Relations, "seqrelid")}, // pg_sequence
	{2611, "inhrelid inhparent", by(Relations, "inhrelid")},                                                      // pg_inherits
	{3118, "ftrelid ftoptions", by(Relations, "ftrelid")},                                                        // pg_foreign_table
	{3603, "mapcfg maptokentype mapseqno mapdict", by(searchConfigurations, "mapcfg")},                           // pg_ts_config_map
	{2964, "setdatabase setrole setconfig", configured},                                                          // pg_db_role_setting
}

// by returns a property.object for a catalog in which one column has the object's OID.
func by(class pg.Oid, column string) func(row) ID {
	return func(r row) ID { return ID{class, r.number(column), 0} }
}

// described returns the object of a comment or a security label.
func described(r row) ID {
	return ID{r.number("classoid"), r.number("objoid"), int16(r.number("objsubid"))}
}

// configured returns the role of a row of pg_db_role_setting, or its database if it applies to all roles.
func configured(r row) ID {
	if role := r.number("setrole"); role != 0 {
		return ID{roles, role, 0}
	}
	return ID{databases, r.number("setdatabase"), 0}
}
