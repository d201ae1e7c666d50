//! Apache metrics for components that this server does not have. Dashboards and checks expect the names, so they are
//! reported as zero.

/// Apache's gauges that this server always reports as zero.
pub(super) const GAUGES: &[&str] = &["non_mtls_local_conn_count", "non_mtls_remote_conn_count"];

/// Apache's counters that this server always reports as zero.
pub(super) const COUNTERS: &[&str] = &[
    "add_dead_watcher_stall_time",
    "dead_watchers_cleared",
    "dead_watchers_queued",
    "quit_leading_due_to_disloyal_voter",
    "request_throttle_wait_count",
    "requests_not_forwarded_to_commit_processor",
    "response_packet_cache_hits",
    "response_packet_cache_misses",
    "response_packet_get_children_cache_hits",
    "response_packet_get_children_cache_misses",
    "skip_learner_request_to_next_processor_count",
    "stale_requests",
    "stale_requests_dropped",
];

/// Apache's summary metrics that have no percentiles. This server always reports the ones listed here as zero.
pub(super) const SUMMARIES: &[&str] = &[
    "commit_commit_proc_req_queued",
    "commit_process_time",
    "concurrent_request_processing_in_commit_processor",
    "netty_queued_buffer_capacity",
    "pending_session_queue_size",
    "read_commit_proc_issued",
    "read_commit_proc_req_queued",
    "reads_after_write_in_session_queue",
    "reads_issued_from_session_queue",
    "requests_in_session_queue",
    "session_queues_drained",
    "socket_closing_time",
    "time_waiting_empty_pool_in_commit_processor_read_ms",
    "write_batch_time_in_commit_processor",
    "write_commit_proc_issued",
    "write_commit_proc_req_queued",
];

/// Apache's summary metrics that have percentiles. This server always reports the ones listed here as zero.
pub(super) const LATENCIES: &[&str] = &[
    "dead_watchers_cleaner_latency",
    "jvm_pause_time_ms",
    "om_commit_process_time_ms",
    "om_proposal_process_time_ms",
    "request_throttle_queue_time_ms",
];
