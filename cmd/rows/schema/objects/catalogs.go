package objects

import (
	"everpage/wal/pg"
)

// This file lists the system catalogs whose rows are objects, and the columns that are read from each.

// Catalog describes a system catalog of objects by the names of its columns.
type Catalog struct {
	OID          pg.Oid
	kind         string // what its objects are called
	Name, Schema string // the columns with an object's name and schema; empty if there is none
	parent       string // the column with the OID of the object's whole
	owner, ACL   string
	compare      string // the other columns that make up the definition
	Shared       bool   // by all databases
}

// OIDs of system catalogs.
const (
	Relations pg.Oid = 1259

	constraints                                              pg.Oid = 2606
	attributes, types, functions, schemas, labels            pg.Oid = 1249, 1247, 1255, 2615, 3501
	roles, databases, publications, publishedSchemas         pg.Oid = 1260, 1262, 6104, 6237
	subscriptions, searchConfigurations, policies, languages pg.Oid = 6100, 3602, 3256, 2612
)

// catalogs has schemas, relations and types before what they contain.
var catalogs = []*Catalog{
	{schemas, "schema", "nspname", "", "", "nspowner", "nspacl", "", false},
	{Relations, "table", "relname", "relnamespace", "", "relowner", "relacl",
		"relkind relpersistence relrowsecurity relforcerowsecurity relreplident relispartition reltablespace reloptions reloftype relam", false},
	{types, "type", "typname", "typnamespace", "", "typowner", "typacl", "typnotnull typdefault", false},
	{attributes, "column", "attname", "", "attrelid", "", "attacl",
		"attnum attisdropped atttypid atttypmod attnotnull attidentity attgenerated attcollation attstorage attstattarget attcompression attoptions attfdwoptions", false},
	{functions, "function", "proname", "pronamespace", "", "proowner", "proacl",
		"proargtypes proargdefaults prosrc prosqlbody provolatile prosecdef proconfig proisstrict proleakproof proparallel procost prorows", false},
	{2604, "default", "", "", "adrelid", "", "", "adnum adbin", false},
	{constraints, "constraint", "conname", "", "conrelid", "", "", "contypid contype convalidated condeferrable condeferred", false},
	{2620, "trigger", "tgname", "", "tgrelid", "", "", "tgenabled tgfoid tgtype tgargs tgattr tgqual", false},
	{2618, "rule", "rulename", "", "ev_class", "", "", "ev_enabled ev_action", false},
	{policies, "policy", "polname", "", "polrelid", "", "polroles", "polcmd polpermissive polqual polwithcheck", false},
	{labels, "label", "enumlabel", "", "enumtypid", "", "", "", false},
	{publications, "publication", "pubname", "", "", "pubowner", "", "pubinsert pubupdate pubdelete pubtruncate pubviaroot", false},
	{6106, "publication", "", "", "prrelid", "", "", "prpubid", false},
	{publishedSchemas, "publication of schema", "", "pnnspid", "", "", "", "", false},
	{3079, "extension", "extname", "", "", "", "", "extversion", false},
	{3381, "statistics object", "stxname", "stxnamespace", "", "stxowner", "", "stxstattarget", false},
	{3456, "collation", "collname", "collnamespace", "", "collowner", "", "", false},
	{2607, "conversion", "conname", "connamespace", "", "conowner", "", "", false},
	{2617, "operator", "oprname", "oprnamespace", "", "oprowner", "", "", false},
	{2616, "operator class", "opcname", "opcnamespace", "", "opcowner", "", "", false},
	{2753, "operator family", "opfname", "opfnamespace", "", "opfowner", "", "", false},
	{searchConfigurations, "text search configuration", "cfgname", "cfgnamespace", "", "cfgowner", "", "", false},
	{3600, "text search dictionary", "dictname", "dictnamespace", "", "dictowner", "", "dictinitoption", false},
	{3601, "text search parser", "prsname", "prsnamespace", "", "", "", "", false},
	{3764, "text search template", "tmplname", "tmplnamespace", "", "", "", "", false},
	{2328, "foreign-data wrapper", "fdwname", "", "", "fdwowner", "fdwacl", "fdwoptions", false},
	{1417, "server", "srvname", "", "", "srvowner", "srvacl", "srvoptions", false},
	{3466, "event trigger", "evtname", "", "", "evtowner", "", "evtenabled", false},
	{languages, "language", "lanname", "", "", "lanowner", "lanacl", "", false},
	{OID: 2601, kind: "access method", Name: "amname"},
	{OID: 2605, kind: "cast"}, {OID: 3576, kind: "transform"}, {OID: 1418, kind: "user mapping", compare: "umoptions"},
	{OID: 2602, kind: FamilyMember}, {OID: 2603, kind: FamilyMember},
	{OID: 826, kind: "default privileges", compare: "defaclacl"},
	{roles, "role", "rolname", "", "", "", "", "rolsuper rolcanlogin rolpassword rolinherit rolcreaterole rolcreatedb rolreplication rolbypassrls rolconnlimit rolvaliduntil", true},
	{1261, "membership", "", "", "", "", "", "roleid member", true},
	{databases, "database", "datname", "", "", "datdba", "datacl", "datallowconn datconnlimit datistemplate", true},
	{1213, "tablespace", "spcname", "", "", "spcowner", "spcacl", "", true},
	{subscriptions, "subscription", "subname", "", "", "subowner", "", "subenabled subconninfo subpublications", true},
}

// relationKinds names the rows of pg_class by their relkind. All others are tables.
var relationKinds = map[byte]string{
	'v': "view", 'm': "materialized view", 'S': "sequence", 'i': "index", 'I': "index", 'f': "foreign table", 'c': "type",
}

// describing has further columns of some catalogs, for Object.Inherited and Object.Number. They are no part of the
// definition, so a change in one does not make the object an altered one.
var describing = map[pg.Oid][]string{
	attributes:  {"attinhcount"},
	constraints: {"coninhcount", "confupdtype", "confdeltype", "confmatchtype"},
}
