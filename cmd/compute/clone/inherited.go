package clone

import (
	"slices"
	"strings"
)

// A clone takes the source's settings from a list of what is allowed: any other may act on the world, size the server for
// another machine, or be unknown to this build, in which case the server would not start.

// answering are the settings that change what a statement returns, in which order, or whether it succeeds.
var answering = strings.Fields(`
	array_nulls backslash_quote bytea_output check_function_bodies client_encoding client_min_messages createrole_self_grant datestyle
	default_table_access_method default_tablespace default_text_search_config default_transaction_deferrable
	default_transaction_isolation default_transaction_read_only dynamic_library_path escape_string_warning event_triggers exit_on_error
	extension_control_path extra_float_digits gin_fuzzy_search_limit gin_pending_list_limit icu_validation_level intervalstyle lc_messages
	lc_monetary lc_numeric lc_time lo_compat_privileges md5_password_warnings password_encryption quote_all_identifiers
	restrict_nonsystem_relation_kind row_security scram_iterations search_path session_replication_role standard_conforming_strings
	synchronize_seqscans temp_tablespaces timezone timezone_abbreviations transform_null_equals xmlbinary xmloption

	idle_in_transaction_session_timeout idle_session_timeout lock_timeout statement_timeout transaction_timeout

	autovacuum_max_workers autovacuum_worker_slots deadlock_timeout max_pred_locks_per_page max_pred_locks_per_relation
	max_pred_locks_per_transaction

	constraint_exclusion cpu_index_tuple_cost cpu_operator_cost cpu_tuple_cost cursor_tuple_fraction default_statistics_target
	effective_cache_size enable_async_append enable_bitmapscan enable_distinct_reordering enable_eager_aggregate enable_gathermerge
	enable_group_by_reordering enable_hashagg enable_hashjoin enable_incremental_sort enable_indexonlyscan enable_indexscan enable_material
	enable_memoize enable_mergejoin enable_nestloop enable_parallel_append enable_parallel_hash enable_partition_pruning
	enable_partitionwise_aggregate enable_partitionwise_join enable_presorted_aggregate enable_self_join_elimination enable_seqscan
	enable_sort enable_tidscan from_collapse_limit geqo geqo_effort geqo_generations geqo_pool_size geqo_seed geqo_selection_bias
	geqo_threshold hash_mem_multiplier jit jit_above_cost jit_inline_above_cost jit_optimize_above_cost join_collapse_limit
	max_parallel_workers_per_gather min_eager_agg_group_size min_parallel_index_scan_size min_parallel_table_scan_size parallel_setup_cost
	parallel_tuple_cost plan_cache_mode random_page_cost recursive_worktable_factor seq_page_cost work_mem

	compute_query_id log_timezone stats_fetch_consistency track_activity_query_size track_functions track_io_timing`)

// serving are the settings that a standby takes as well, since it may be promoted and then serve in the source's place.
var serving = strings.Fields(`
	autovacuum autovacuum_analyze_scale_factor autovacuum_analyze_threshold autovacuum_freeze_max_age autovacuum_multixact_freeze_max_age
	autovacuum_naptime autovacuum_vacuum_cost_delay autovacuum_vacuum_cost_limit autovacuum_vacuum_insert_scale_factor
	autovacuum_vacuum_insert_threshold autovacuum_vacuum_max_threshold autovacuum_vacuum_scale_factor autovacuum_vacuum_threshold
	checkpoint_completion_target checkpoint_timeout hot_standby_feedback idle_replication_slot_timeout max_slot_wal_keep_size
	max_standby_archive_delay max_standby_streaming_delay max_wal_size min_wal_size summarize_wal synchronous_commit wal_compression
	wal_keep_size wal_receiver_timeout wal_sender_timeout`)

// inherits reports whether a clone takes a setting from its source. Names with a dot belong to extensions and applications.
func inherits(name string, standby bool) bool {
	return strings.Contains(name, ".") || slices.Contains(answering, name) || standby && slices.Contains(serving, name)
}

// preloading are the settings that name libraries.
var preloading = []string{"shared_preload_libraries", "session_preload_libraries", "local_preload_libraries"}
