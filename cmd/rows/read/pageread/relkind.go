package pageread

// This file names the one-letter codes of pg_class.

// Values of pgcatalog.Relation.Kind.
const (
	OrdinaryTable    = 'r'
	PartitionedTable = 'p'
	ForeignTable     = 'f'
	MaterializedView = 'm'
	OrdinaryIndex    = 'i'
	PartitionedIndex = 'I'
	CompositeType    = 'c'
)

// Values of pgcatalog.Relation.Persistence.
const (
	Unlogged  = 'u'
	Temporary = 't'
)
