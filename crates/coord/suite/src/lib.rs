//! The coordination contract as tests for any engine: one test for each rule, and a comparison with the engine in memory.
//!
//! An engine's tests call [`suite!`] once, with a type that implements [`Engine`]:
//!
//! ```
//! use esker_coord_runtime::{Clock, Store};
//! use esker_coord_memory::{MemoryEngine, Options};
//!
//! struct Memory(Store);
//!
//! impl Memory {
//!     fn another(&self) -> Store {
//!         Store::new(self.0.engine::<MemoryEngine>().expect("memory").open_again())
//!     }
//! }
//!
//! impl esker_coord_suite::Engine for Memory {
//!     const WRITERS_WAIT: bool = false;
//!
//!     async fn open(clock: Clock) -> Self {
//!         Self(Store::new(MemoryEngine::open(Options { clock })))
//!     }
//!
//!     fn store(&self) -> Store {
//!         self.0.clone()
//!     }
//!
//!     async fn open_again(&self) -> Store {
//!         self.another()
//!     }
//!
//!     async fn reopen(self) -> Self {
//!         Self(self.another())
//!     }
//! }
//!
//! esker_coord_suite::suite!(Memory);
//! ```
//!
//! # Faults of other systems
//!
#![doc = include_str!("../kinds.md")]
// The names and assertions of tests say what they test.
#![allow(missing_docs)]
// An unexpected error fails the test.
#![allow(clippy::unwrap_used)]

pub mod basics;
pub mod claims;
pub mod clocks;
pub mod combining;
pub mod consumer_versions;
pub mod consumers;
pub mod crowd;
pub mod declaring;
pub mod dispatching;
pub mod documented;
pub mod dying;
pub mod engine;
pub mod finding;
pub mod handlers;
pub mod idempotency;
pub mod inspecting;
pub mod job_options;
pub mod joining;
pub mod journals;
pub mod keys;
pub mod killing;
pub mod listing;
pub mod lock_lines;
pub mod locks;
pub mod maintenance;
pub mod model;
pub mod naming;
pub mod operating;
pub mod ordering;
pub mod outcomes;
pub mod queues;
pub mod recovering;
pub mod repairing;
pub mod reviving;
pub mod schedules;
pub mod settings;
pub mod shared_keys;
mod shortcuts;
pub mod slices;
pub mod step_safety;
pub mod steps;
pub mod streams;
pub mod subscribing;
pub mod takeover;
pub mod tenants;
pub mod transactions;
pub mod troubles;
pub mod undoing;
pub mod waiting;
pub mod wakes;
mod workflows;
pub mod working;
pub mod world;
mod wrapper;

pub use dispatching::fleet::check_fleets;
pub use engine::{Engine, run};
#[doc(hidden)]
pub use esker_testing;
pub use esker_testing::rules::{block_on, skip};
pub use model::{check_controls, check_model, run_model};
pub use shortcuts::Shortcuts;
pub use workflows::check_workflows;
pub use world::World;
pub use wrapper::{Wrapped, Wrapper};

/// The list of all rules. The macro that comes first gets it, after the tokens that follow.
#[doc(hidden)]
#[macro_export]
macro_rules! all_rules {
    ($to:path; $($first:tt)*) => {
        $to! { $($first)*
            basics: [
                cx_01_handles_are_shared_and_sent_and_name_no_engine,
                cx_03_payloads_are_kept_byte_for_byte,
                cx_11_the_first_secret_counts_and_is_in_no_inspection,
                cx_03_payloads_of_transactions_are_kept_byte_for_byte,
                cx_05_ttls_that_do_not_last_are_refused,
                cx_07_a_closed_store_says_so_and_does_nothing,
                cx_08_answered_writes_survive_reopening,
                cx_08_a_transaction_that_was_open_at_the_end_is_gone,
                cx_10_a_dropped_future_undoes_nothing,
                cx_10_a_dropped_publish_follows_the_transaction_that_it_waits_for,
                cx_10_a_dropped_claim_or_ack_continues,
                cx_10_a_dropped_begin_holds_nothing,
            ],
            clocks: [
                cx_14_one_claim_with_the_clock_ahead_stalls_neither_a_rate_nor_the_turns,
                cx_04_all_operations_use_one_clock,
                cx_04_an_operation_reads_the_clock_once,
                cx_04_a_clock_that_is_set_back_breaks_nothing,
                cx_14_a_lock_from_the_future_is_cut_to_its_ttl,
                cx_14_claims_and_rates_from_the_future_are_cut_to_their_lengths,
                cx_14_a_schedule_that_has_fired_in_the_future_is_due_again,
                cx_14_a_worker_and_a_runner_notice_a_clock_that_was_set_back,
                cx_04_a_clock_that_jumps_forward_expires_everything_and_breaks_nothing,
                cq_02_a_job_with_an_expired_claim_stays_claimable_when_the_clock_is_set_back,
            ],
            naming: [
                cx_06_bad_names_are_refused_everywhere_and_nothing_is_done,
                cx_06_bad_names_are_refused_inside_a_transaction,
                cx_06_names_are_checked_before_any_round_trip,
                cx_06_every_good_name_works_everywhere,
                cx_06_local_names_are_only_not_blank,
            ],
            transactions: [
                ct_01_a_transaction_reads_its_own_writes,
                ct_01_a_publish_returns_its_offset_in_the_order_of_the_calls,
                ct_02_nothing_is_visible_before_the_commit_and_all_after,
                ct_03_a_dropped_transaction_leaves_nothing,
                ct_03_a_rollback_is_done_when_it_resolves,
                ct_03_an_error_inside_rolls_back,
                ct_03_a_panic_inside_rolls_back,
                ct_03_a_refused_call_inside_leaves_the_transaction_whole,
                ct_04_jobs_of_a_transaction_carry_the_default_options,
                ct_04_a_queue_gives_its_options_to_jobs_in_a_transaction,
                ct_01_batches_keep_their_order_and_are_undone_by_a_rollback,
                ct_02_an_empty_transaction_commits,
                ct_05_a_held_transaction_and_other_writers,
                ct_05_transactions_on_two_handles_take_turns_or_pass,
                ct_06_others_wait_only_for_what_a_transaction_holds,
            ],
            wakes: [
                cw_01_a_notification_wakes_the_listeners_of_its_channel,
                cw_01_listening_begins_now,
                cw_01_a_listener_hears_nothing_that_was_committed_before_it,
                cw_01_nothing_is_lost_from_the_moment_that_listening_resolves,
                cw_01_notifications_of_a_transaction_come_after_its_commit,
                cw_01_a_rollback_wakes_no_listener,
                cw_02_a_wake_names_its_channel_and_carries_nothing,
                cw_03_an_idle_source_a_timeout_and_the_end_differ,
                cw_03_the_end_wakes_waiting_receivers,
                cw_03_a_lost_connection_wakes_all_listeners,
                cw_04_a_payload_that_does_not_fit_is_refused_before_it_is_sent,
                cj_03_a_call_wakes_the_waiters_of_the_store_at_once,
                cw_05_each_publish_wakes_its_streams_channel,
                cw_05_each_enqueue_wakes_its_queues_channel,
                cw_05_a_job_that_is_ready_sooner_than_known_wakes_its_queue,
                cw_05_a_fired_schedule_wakes_its_queue,
                cw_05_changes_that_make_no_job_ready_sooner_wake_no_worker,
                cw_06_commits_to_other_channels_wake_no_listener,
                cw_06_listeners_come_and_go_and_the_others_are_woken,
            ],
            streams: [
                cs_08_a_trim_sends_no_wake,
                cs_01_a_key_is_carried_and_orders_nothing,
                cs_01_streams_and_transactions_publish_with_a_key,
                cs_01_an_empty_key_is_refused,
                cs_01_a_key_has_at_most_2048_bytes,
                cs_02_an_event_is_read_as_it_was_published,
                cs_02_an_event_has_the_time_of_its_call,
                cs_03_offsets_count_from_one_in_each_stream,
                cs_03_a_rolled_back_publish_leaves_no_gap,
                cs_03_no_offset_is_used_twice,
                cs_05_reads_are_beyond_the_cursor_ascending_and_bounded,
                cs_05_a_consumer_reads_from_its_saved_offset,
                cs_06_saved_offsets_only_grow,
                cs_06_an_offset_beyond_the_newest_event_is_refused,
                cs_06_concurrent_saves_leave_the_highest,
                cs_08_trimming_keeps_offsets,
                cs_09_a_consumer_moves_back_and_forward,
                cs_09_a_move_waits_for_transactions_of_the_consumer,
            ],
            consumer_versions: [
                cs_28_a_higher_version_starts_over_and_shuts_out_the_lower,
                cs_28_a_batch_of_the_former_version_cannot_be_saved_at_the_same_offset,
                cs_28_a_version_takes_over_only_where_a_rewind_could,
                cs_29_an_operator_sets_the_version_with_or_without_a_rewind,
                cs_29_a_new_version_forgets_the_failure_of_the_former,
                cs_30_a_pause_lasts_through_starts_and_versions_but_not_a_deletion,
                cs_31_only_a_new_consumer_starts_at_the_newest_event,
                cs_28_a_batch_knows_its_saved_offset_its_version_and_its_attempt,
                cs_29_the_same_version_and_an_outdated_change_keep_the_consumer_as_it_is,
                cs_30_a_pause_or_a_version_changes_only_its_own_consumer,
                cs_30_a_resume_and_a_new_version_wake_the_stream_in_other_processes,
            ],
            consumers: [
                cs_07_a_subscription_cannot_begin_beyond_the_newest_event,
                cs_27_a_workers_consumer_stops_at_deleted_events_until_they_are_skipped,
                cs_12_an_offset_advances_only_from_the_stored_one,
                cs_12_a_late_batch_does_not_undo_a_seek,
                cs_12_one_of_many_transactions_with_one_batch_commits,
                cs_15_a_failure_is_stored_for_as_long_as_its_consumer_stays,
                cs_15_each_consumer_has_its_own_last_failure,
                cs_16_only_the_next_event_can_be_skipped,
                cs_26_a_rewind_needs_a_known_consumer_and_the_first_event,
                cs_17_a_trim_keeps_what_any_consumer_has_not_saved,
                cs_17_each_slice_respects_a_consumer_that_has_moved_back,
                cs_18_a_consumer_is_deleted_unless_a_worker_runs_it,
                cs_18_a_released_lock_allows_a_deletion_which_spares_other_streams,
                cs_19_a_deleted_stream_is_gone_and_its_offsets_are_not_used_again,
                cs_19_events_that_arrive_during_a_deletion_go_with_the_consumers,
                ci_22_the_pages_of_streams_add_up_to_the_inspection,
                ci_23_lag_counts_the_stored_events_and_the_age_of_the_next,
                ci_23_failing_consumers_come_first_and_then_the_oldest_events,
                cs_15_a_failure_ends_when_its_event_is_trimmed,
                cs_15_a_stored_error_has_at_most_8000_characters,
                cs_27_a_gap_of_one_event_stops_a_consumer_at_each_attempt,
            ],
            ordering: [
                cs_04_every_reader_sees_each_committed_event_once_in_order,
                cs_04_a_reader_that_is_ahead_misses_no_late_commit,
                cs_04_publishers_wait_for_an_offset_that_may_be_undone,
                cs_04_a_deadlock_over_two_streams_ends_and_a_retry_helps,
                cs_04_a_rolled_back_publisher_blocks_no_reader,
                cs_04_transactions_over_several_streams_commit_in_any_order,
            ],
            subscribing: [
                cs_07_a_consumer_reads_from_its_saved_offset_and_follows,
                cs_07_offsets_are_saved_only_on_request,
                cs_07_read_since_does_not_move_the_receiver,
                cs_07_pages_follow_without_a_gap,
                cs_07_nothing_is_missed_at_the_attach,
                cs_07_a_subscription_can_begin_after_any_offset_without_a_consumer,
                cs_07_consumers_are_independent,
                cs_07_trimmed_events_are_passed_over,
                cs_10_events_that_are_trimmed_before_a_consumer_has_read_them_are_reported,
                cs_07_a_page_of_large_events_is_short,
                cs_07_a_consumer_at_the_end_waits_for_later_events,
                cs_09_a_subscription_follows_a_move_back,
                cs_07_the_end_of_the_store_is_the_end,
                cs_06_two_processes_of_one_consumer_continue_after_each_other,
                cs_06_a_deadlock_over_two_consumers_ends,
                cs_06_an_offset_that_commits_with_the_work_is_exactly_once,
            ],
            queues: [
                cq_01_a_new_job_is_pending_and_has_the_options_of_its_queue,
                cq_01_changed_options_touch_later_jobs_only,
                cq_01_a_jobs_own_options_are_stored,
                cq_01_a_delay_longer_than_the_expiry_works,
                cx_05_times_of_jobs_saturate,
                cx_05_a_claim_of_nothing_is_empty,
                cx_05_a_short_answer_is_not_the_end,
                cx_05_options_that_cannot_work_are_refused_and_nothing_is_done,
                cq_02_a_job_is_claimed_from_its_second_on,
                cq_02_a_claim_shows_the_job_as_it_is_now,
                cq_02_the_order_of_choice_and_batch_is_the_contracts,
                cq_02_jobs_with_expired_claims_keep_their_order,
                cq_02_the_order_holds_at_any_number_of_expired_claims,
                cq_02_a_claim_expires_after_its_last_second_and_each_counts,
                cq_02_an_expired_job_is_not_claimed,
                cq_02_queues_share_nothing,
                cq_02_each_job_goes_to_exactly_one_claimer,
                cq_02_jobs_that_come_while_others_claim_are_claimed_once,
            ],
            claims: [
                cq_03_ack_deletes,
                cq_03_retry_puts_back_and_keeps_the_error,
                cq_03_a_retry_with_attempts_spent_is_death,
                cq_03_fail_is_death_at_once,
                cq_03_a_heartbeat_counts_from_now,
                cq_03_a_heartbeat_that_does_not_extend_is_refused,
                cq_03_an_expired_claim_can_do_nothing,
                cq_03_a_stale_claim_of_the_same_worker_can_do_nothing,
                cq_03_a_stale_claim_cannot_touch_a_redriven_job,
                cq_03_release_gives_the_attempt_back,
                cq_03_concurrent_ends_of_one_claim_succeed_once,
                cq_03_a_late_worker_and_a_reclaim_never_both_hold,
                cq_04_a_retry_without_a_delay_is_on_the_curve,
                cq_03_any_error_text_is_kept,
            ],
            dying: [
                cq_05_a_job_with_an_expired_claim_and_no_attempts_dies_at_the_next_claim,
                cq_05_a_job_with_an_expired_claim_and_no_attempts_dies_in_a_sweep,
                cq_05_a_spent_job_keeps_the_error_that_a_worker_gave,
                cq_05_a_dead_job_keeps_its_data,
                cq_05_an_expired_job_dies_at_the_next_claim_unless_it_is_held,
                cq_05_an_expired_job_that_is_put_back_expires,
                cq_05_one_claim_moves_a_bounded_number_to_dead,
                cq_06_a_sweep_moves_expired_jobs_in_any_state,
                cq_06_a_sweep_deletes_the_dead_past_their_retention,
                cq_06_ack_batch_counts_the_claims_that_held,
                cq_06_cancel_deletes_a_claimed_job_too,
                ci_02_dead_jobs_are_listed_in_pages_by_id,
                ci_02_a_redriven_job_begins_anew,
                ci_02_all_of_a_queue_are_redriven_or_purged,
            ],
            waiting: [
                cq_07_the_next_time_is_when_a_claim_will_find_something,
                cq_07_jobs_that_cannot_be_claimed_have_no_next_time,
                cq_07_a_held_job_that_expires_first_is_not_waited_for,
                cq_07_a_claim_that_will_expire_sooner_wakes_waiting_workers,
                cq_09_a_batch_is_stored_whole_and_its_ids_are_in_order,
                cq_09_concurrent_batches_are_whole,
                cq_10_a_payload_that_cannot_be_decoded_is_left_to_the_worker,
            ],
            working: [
                cj_10_a_type_names_the_queue_the_options_and_the_payload_of_its_jobs,
                cj_10_a_payload_of_another_type_is_retried_with_the_reason,
                cj_11_a_job_ends_with_the_transaction_of_its_handler,
                cj_14_the_handler_of_a_cancelled_job_learns_of_it_at_once,
                cj_14_a_handler_that_does_not_ask_is_dropped_at_once,
                cj_16_a_job_carries_its_trace_until_it_ends,
                cj_17_a_queue_is_run_until_nothing_is_ready,
                cj_18_jobs_that_are_claimed_ahead_wait_for_a_handler_and_return_at_the_stop,
                cj_18_jobs_that_are_claimed_ahead_start_in_order,
                cj_18_a_job_that_is_cancelled_while_it_waits_does_not_start,
            ],
            finding: [
                cj_40_an_enqueue_is_a_repeat_only_if_it_stores_no_job,
                cj_40_one_of_the_concurrent_callers_with_a_key_has_stored_the_job,
                cj_41_a_unique_key_finds_its_job_while_the_job_holds_it,
                cj_41_an_idempotency_key_finds_its_job_while_it_is_remembered,
            ],
            idempotency: [
                cj_32_concurrent_requests_before_during_and_after_a_job_run_it_once,
                cj_32_an_idempotency_key_that_cannot_work_is_refused,
                cj_33_a_key_is_remembered_for_its_time_after_the_job_is_done,
                cj_33_a_done_job_starts_the_time_of_only_its_own_key,
                cj_33_a_dead_job_keeps_its_key_for_a_redrive,
                cj_33_the_time_of_a_deleted_job_starts_at_a_sweep,
                cj_33_a_key_is_checked_once_in_its_time_but_at_most_once_an_hour,
                cj_33_keys_are_swept_in_slices,
                cj_34_a_batch_skips_stored_keys_and_its_own_repeats,
                cj_34_a_job_behind_a_repeat_in_its_batch_keeps_its_options,
                cj_34_a_key_commits_and_rolls_back_with_its_transaction,
                cj_35_keys_are_among_the_rows_of_their_queue,
            ],
            keys: [
                cj_12_a_job_is_skipped_while_another_with_its_key_waits,
                cj_12_a_job_is_skipped_until_the_other_is_done,
                cj_12_a_job_replaces_or_postpones_the_other,
                cj_12_a_batch_replaces_its_own_jobs_in_order,
                cj_12_the_job_that_stands_runs_after_the_transaction_that_met_it,
                cj_12_a_transaction_meets_its_own_jobs,
                cj_12_concurrent_enqueues_of_one_key_store_one_job,
                cj_12_jobs_with_a_serial_key_run_in_order,
                cj_12_a_failed_job_keeps_its_place_and_a_delayed_one_has_none,
                cj_12_any_end_of_a_job_lets_the_next_one_go,
                cj_12_a_hot_key_keeps_its_priority_among_many_new_keys,
                cj_12_no_worker_exceeds_the_limit_of_a_key,
                cj_12_jobs_of_a_schedule_have_its_keys,
                cj_12_keys_that_cannot_work_are_refused,
            ],
            settings: [
                cq_11_a_change_keeps_the_settings_that_it_does_not_name,
                cq_11_a_paused_queue_gives_out_nothing_while_all_else_goes_on,
                cq_12_no_more_claims_are_valid_than_the_limit,
                cq_12_the_end_of_a_claim_wakes_the_workers_that_wait_for_its_place,
                cq_12_claims_on_many_handles_share_the_limit_and_the_rate,
                cq_13_claims_are_spread_over_the_period_and_a_rest_saves_none,
                cq_14_a_new_tenant_starts_within_one_round_behind_any_backlog,
                cd_04_a_paused_schedule_fires_nothing_and_resumes_without_catching_up,
                ci_03_jobs_are_listed_by_phase_in_pages,
            ],
            recovering: [
                cj_45_the_store_says_whether_a_retry_has_killed_its_job,
                cq_03_the_claims_of_a_call_are_found_by_its_token,
                cj_21_a_crash_is_stored_until_the_next_claim_ends,
                cj_21_only_a_last_attempt_after_a_crash_of_the_worker_is_a_suspect,
                cx_15_a_crash_is_among_the_rows_of_its_queue,
                cj_21_an_attempt_that_is_taken_back_outlives_its_claim,
                cj_46_a_claim_returns_each_job_that_it_marks_as_dead_once,
                cj_47_a_last_attempt_that_has_expired_among_others_runs_once_more,
                cj_47_one_claim_spares_all_last_attempts_and_a_sweep_spares_none,
                cj_47_a_job_that_has_had_its_run_alone_is_not_spared,
                cx_16_a_redrive_in_slices_treats_steps_as_the_atomic_call_does,
                ci_21_a_refused_job_waits_from_its_first_refusal_until_it_runs,
                ci_21_a_hundred_refused_jobs_of_each_queue_are_read,
                cp_11_a_valid_claim_can_begin_to_count_attempts_per_step,
                cp_15_a_redrive_notes_each_fatal_error_once,
                cp_15_a_redrive_from_a_step_notes_only_the_errors_that_stay,
                cp_15_a_step_that_only_looks_like_a_fatal_error_gets_no_note,
            ],
            slices: [
                cx_16_redrive_and_purge_take_only_jobs_that_were_dead_and_still_are,
                cx_16_a_redrive_keeps_the_order_and_takes_no_job_twice,
                cx_16_a_redrive_counts_the_jobs_whose_unique_keys_are_taken,
                cx_16_the_blocked_jobs_of_all_slices_add_up,
                cx_16_slices_wake_workers_and_take_each_job_once,
                cx_16_a_sweep_takes_only_jobs_that_were_due_and_still_are,
                cx_16_a_sweep_leaves_a_job_whose_claim_is_valid_again_at_its_slice,
                cx_16_a_trim_keeps_later_events,
                cx_17_a_slice_of_jobs_is_bounded_in_number_and_bytes,
                cx_17_steps_and_children_count_towards_a_slice,
                cx_17_errors_and_the_results_of_children_count_towards_a_slice,
                cx_17_a_slice_of_events_is_bounded_in_number_and_bytes,
                ci_19_the_counts_of_all_queues_equal_their_scans,
            ],
            reviving: [
                cj_12_a_job_that_is_over_keeps_no_other_out,
                cj_12_a_job_that_is_given_back_unstarted_has_its_key_again,
                ci_02_a_redriven_job_takes_its_unique_key_or_stays_dead,
                ci_02_a_redriven_job_with_steps_has_begun,
                ci_02_a_redriven_job_with_steps_waits_for_its_serial_key,
                cj_12_a_key_may_be_as_long_as_a_url,
            ],
            handlers: [
                cj_21_a_job_that_kills_its_process_takes_no_last_attempt_of_another_queue,
                cj_18_a_rate_binds_the_starts_of_a_worker_that_prefetches,
                cq_15_a_snooze_uses_no_attempt_and_keeps_the_error_and_the_place,
                cj_19_a_handler_is_ended_at_its_timeout_and_its_job_is_retried,
                cj_10_a_type_may_leave_a_payload_that_it_cannot_decode_to_a_newer_worker,
                cj_20_a_handler_learns_of_the_stop_and_begins_no_further_step,
                cj_21_a_job_that_kills_its_process_takes_no_neighbour_with_it,
                cj_21_a_claim_ends_with_the_job_that_must_run_alone_unless_that_is_turned_off,
                cq_07_an_idle_worker_marks_a_job_as_dead_at_its_deadline,
                cj_15_the_journal_has_any_error_and_worker_byte_for_byte,
            ],
            steps: [
                cp_01_a_saved_step_does_not_run_again_and_a_failed_one_does,
                cp_01_a_job_that_is_cancelled_before_its_replay_runs_no_step,
                cp_01_a_repeated_name_and_a_huge_value_fail_the_job,
                cp_02_a_transaction_that_saves_a_step_commits_at_most_once,
                cp_03_a_sleeping_job_holds_no_worker_and_uses_no_attempt,
                cp_04_the_first_value_of_a_wait_counts_and_a_timeout_is_one,
                cp_04_no_wake_is_lost_while_jobs_fall_asleep_and_their_children_end,
                cp_05_a_join_returns_when_each_child_is_done_dead_or_cancelled,
                cp_05_children_that_could_never_be_joined_are_refused,
                cp_05_a_child_may_share_its_parents_queue_or_have_another_serial_key,
                cp_06_a_dead_job_keeps_its_steps_and_a_cancelled_one_loses_them,
            ],
            combining: [
                cp_01_no_step_begins_after_the_store_has_refused_a_save,
                cp_07_any_branch_of_a_select_wakes_the_job_and_each_replay_takes_it,
                cp_07_a_job_sleeps_or_fails_only_when_its_other_steps_have_ended,
                cp_07_a_signal_ends_a_running_step_that_then_never_starts_again,
                cp_07_reminders_run_beside_a_wait_that_is_pinned_or_made_anew,
                cp_07_other_futures_get_time_but_keep_no_job_awake,
                cp_07_a_replay_waits_for_the_branch_that_is_slow_to_reach_its_step,
                cp_09_each_receive_gets_the_next_signal_or_times_out,
                cp_09_a_receive_that_was_dropped_leaves_the_next_its_value_but_not_its_timeout,
                cp_07_a_job_stays_awake_for_a_step_that_has_begun_and_is_not_polled,
                cp_09_a_dead_job_keeps_what_is_sent_until_its_redrive,
            ],
            repairing: [
                cp_01_floats_come_back_as_they_were,
                cp_05_any_clash_of_names_fails_the_job_but_a_retried_transaction_is_none,
                cj_20_a_job_that_is_stopped_between_steps_has_begun,
                cp_10_a_signal_corrects_the_value_that_a_job_has_died_of,
                cp_10_a_value_that_is_sent_replaces_none_that_cannot_be_read,
                cp_10_a_join_that_is_repeated_has_a_new_timeout,
                cj_10_a_type_may_leave_a_step_that_it_cannot_decode_to_a_newer_worker,
                cp_10_a_parent_sees_its_repaired_child_unless_it_has_acted_on_the_failure,
                cp_10_a_redrive_from_a_step_repeats_it_and_the_later_ones_and_keeps_later_signals,
                cp_11_attempts_count_for_each_step,
                cp_12_a_join_can_time_out_and_children_have_ids_and_results,
                cp_12_a_job_is_cancelled_with_all_of_its_descendants,
                ci_05_running_a_job_now_ends_a_delay_or_a_sleep_but_no_wait,
                cp_14_a_signal_never_stands_in_for_a_step,
                cj_23_a_cancellation_is_remembered_while_its_claim_would_last,
            ],
            tenants: [
                cq_16_jobs_that_sleep_or_back_off_hold_no_place_of_their_tenant,
                cq_16_only_jobs_with_the_same_limit_count_together,
                cq_16_a_job_needs_the_places_of_both_its_serial_key_and_its_tenant,
                cq_16_tenants_take_turns_in_a_fair_queue_also_from_a_schedule,
            ],
            shared_keys: [
                cj_12_a_job_that_loses_its_turn_in_a_fair_queue_keeps_its_serial_key,
                cj_65_a_serial_key_orders_the_jobs_of_all_queues,
                cj_65_a_tenant_has_one_limit_for_all_queues,
                cj_65_each_outbox_and_hook_has_keys_of_its_own,
                cj_65_a_freed_place_wakes_the_queue_of_the_next_job,
                cj_64_a_dead_job_blocks_its_key_in_other_queues_until_it_is_deleted,
                cq_28_a_queue_takes_only_the_places_that_others_have_not_claimed,
                cp_05_a_job_cannot_spawn_under_the_serial_key_of_an_ancestor,
                cj_66_waiting_for_a_job_behind_ones_own_place_fails,
                cj_66_waiting_for_a_job_behind_an_ancestor_fails,
                cq_28_each_tenant_and_limit_has_its_own_unused_places,
                cj_66_only_the_sole_holder_of_a_place_cannot_wait_for_the_job_behind_it,
            ],
            listing: [
                ci_29_a_tenants_jobs_are_listed_in_every_state_with_their_keys,
                ci_29_filters_combine,
                ci_29_pages_follow_each_other_in_both_orders,
                ci_29_a_page_of_large_jobs_ends_early_and_names_the_next,
                ci_29_a_long_list_is_paged_to_its_end_and_its_count_is_cut,
                ci_29_a_job_is_listed_once_whichever_of_its_keys_match,
                ci_29_a_page_has_100_jobs_by_default,
            ],
            troubles: [
                ci_21_a_queue_reports_the_job_that_was_refused_first,
                ci_21_a_job_that_is_due_over_two_minutes_after_its_refusal_waits_for_no_worker,
                ci_33_the_recent_error_is_from_the_five_newest_scheduled_jobs_or_else_a_dead_one,
                ci_33_an_expired_claim_is_abandoned_unless_a_second_worker_serves_its_queue,
                ci_34_a_search_finds_dead_and_done_jobs_by_their_keys_and_the_errors_of_steps,
            ],
            undoing: [
                ct_07_a_cancellation_commits_or_rolls_back_with_its_transaction,
                ct_07_a_cancellation_takes_a_running_job_from_its_worker_at_the_commit,
                cd_10_a_schedule_is_added_and_removed_with_a_transaction,
                cd_10_an_open_change_of_one_schedule_delays_no_other,
                cd_11_schedules_are_read_and_listed_in_pages,
                cd_12_a_run_time_schedule_takes_its_tasks_present_options,
            ],
            maintenance: [
                cq_17_done_jobs_are_kept_with_their_steps_for_the_retention,
                cq_17_dead_jobs_go_only_with_the_setting_and_by_their_own_retention,
                cq_17_each_retention_counts_from_the_end_of_a_job,
                cq_17_a_running_worker_trims_the_journal_and_an_outcome_outlasts_that,
                ci_04_workers_note_their_activity_for_a_day,
                ci_17_one_call_reads_the_recent_activity_of_several_queues,
                ci_06_each_job_that_waits_has_its_reasons,
                ci_34_a_search_finds_idempotency_keys_and_the_errors_of_steps,
                ci_01_a_job_that_has_its_answer_counts_as_ready_without_a_worker,
                ci_04_a_search_finds_live_dead_and_done_jobs,
            ],
            declaring: [
                cd_06_a_dropped_schedule_ends_by_itself_and_a_setting_on_request,
                cd_06_a_schedule_stays_while_a_live_worker_declares_it,
                cd_06_the_entries_of_operators_and_other_apps_stay,
                cd_06_a_shared_entry_goes_with_its_last_app,
                work_32_an_operators_limit_lasts_until_the_code_declares_another,
                cd_07_a_worker_without_schedules_fires_those_of_the_store,
                cd_09_a_task_cannot_take_the_schedule_of_another,
                cq_27_a_tasks_options_hold_whoever_enqueues,
                cq_27_each_omitted_option_comes_from_the_latest_declaration,
                cq_27_each_given_option_wins_over_the_declared_one,
                cq_27_a_schedule_keeps_its_limit_for_a_declared_serial_key,
                cq_27_a_task_declares_all_its_options_and_those_of_a_queues_handle_win,
                cq_27_a_delivery_takes_the_declared_options_over_the_defaults_of_outboxes,
                cd_09_only_its_own_app_and_a_plain_call_move_a_schedule_to_another_queue,
            ],
            outcomes: [
                cj_63_a_result_is_kept_for_a_day_and_a_job_without_one_not_at_all,
                cj_63_a_result_that_cannot_be_kept_fails_only_the_question,
                cj_63_a_job_that_is_gone_without_success_never_counts_as_done,
                cj_64_a_failed_job_holds_its_serial_key_until_it_is_redriven_or_deleted,
                cj_64_no_other_dead_job_holds_anything,
                cj_63_a_result_of_exactly_1_mib_is_kept,
                cj_63_a_result_that_is_not_json_fails_only_the_question_also_with_a_journal,
                cj_63_a_finished_workflow_is_kept_for_a_day_or_for_the_queues_own_time,
                cj_64_each_queue_counts_its_blocked_keys_until_a_purge_or_a_retention_frees_them,
                cj_64_a_dead_job_blocks_neither_another_limit_nor_the_keys_of_a_hook,
            ],
            step_safety: [
                cp_15_a_death_by_changed_code_does_not_revive_a_step_whose_error_was_handled,
                cp_18_a_renamed_step_does_not_pay_again_unless_strict_replay_is_off,
                work_13_a_plain_handler_that_catches_a_steps_error_takes_the_same_branch_again,
                cp_05_a_join_fails_if_a_child_is_dead_unless_that_is_allowed,
                cp_12_cancelling_a_parent_cancels_its_children_unless_they_are_kept,
                cp_23_a_refunded_order_stays_dead_unless_it_is_forced_or_starts_over,
                cp_24_a_job_does_not_lose_its_lock_between_two_steps_unnoticed,
                cp_23_a_bulk_redrive_skips_only_compensated_jobs_and_force_counts_for_the_compensation,
            ],
            operating: [
                ci_12_a_worker_is_listed_while_it_runs,
                ci_12_the_parts_of_a_worker_are_listed_as_one,
                ci_12_an_entry_is_stale_far_from_its_renewal_in_either_direction,
                cj_26_the_latest_report_stays_with_its_job,
            ],
            dispatching: [
                cq_18_a_job_that_expires_while_the_slots_are_busy_does_not_start,
                cq_18_a_worker_needs_valid_queues,
                cq_19_the_most_urgent_job_of_all_queues_starts_first,
                cq_19_an_urgent_job_that_arrives_or_becomes_due_overtakes_a_backlog,
                cq_19_queues_of_equal_priority_take_turns,
                cq_19_every_twentieth_claim_serves_the_queue_that_has_waited_longest,
                cq_20_one_poll_gives_the_priority_or_the_next_time_of_each_queue,
                cq_20_a_claim_gets_the_place_of_the_job_that_its_commit_acknowledges,
                cj_21_a_claim_ends_before_a_last_attempt_that_may_not_start,
                cj_21_only_the_culprit_dies_with_a_worker_of_two_queues,
                cj_21_beside_a_suspect_another_worker_holds_back_only_last_attempts,
                cq_19_an_urgent_job_gets_the_slot_of_the_job_that_it_has_waited_for,
            ],
            journals: [
                cj_15_a_journal_has_each_change_of_a_job,
                cj_15_a_job_that_is_replaced_in_its_own_commit_is_in_the_journal,
                cj_15_the_journal_tells_how_a_job_ended,
                cj_15_changes_commit_with_their_transaction,
                cj_15_the_result_of_a_job_is_awaited_from_any_handle,
                cj_15_a_queue_without_a_journal_writes_none,
            ],
            lock_lines: [
                cl_05_a_free_lock_is_reserved_for_the_first_waiter_but_not_against_try_lock,
                cl_05_an_expired_lock_is_reserved_for_the_first_waiter,
                cl_05_each_lock_has_its_own_line,
                cl_05_a_holder_that_asks_again_overtakes_nobody,
                cl_05_a_release_wakes_the_line,
                cl_05_guards_of_two_handles_take_turns,
                cl_06_overtaken_waiters_are_absent_until_they_ask_again,
                cl_06_a_waiter_keeps_its_place_for_half_a_minute_after_any_request,
                cl_07_a_cancelled_request_leaves_the_line_and_frees_only_its_own_lock,
                cl_11_an_entry_expires_unless_its_waiter_asks_again,
                cx_14_a_waiter_cuts_a_lock_from_the_future,
                cl_06_a_lone_waiter_that_is_overtaken_delays_the_others_only_once,
                cl_06_a_waiter_that_takes_its_turn_leaves_the_others_present,
                cl_07_a_cancellation_without_a_holder_frees_no_lock,
                cl_09_a_guards_release_frees_only_its_own_unexpired_fence,
                cl_11_a_release_wakes_no_line_whose_entries_have_expired,
            ],
            locks: [
                cl_01_one_owner_holds_it_until_it_is_given_back,
                cl_01_a_renewal_is_a_full_new_window,
                cl_01_a_dropped_handle_gives_nothing_back,
                cl_01_a_lost_race_is_none_and_never_an_error,
                cl_01_exclusion_holds_under_contention,
                cl_02_after_the_ttl_it_can_be_taken_and_is_never_revived,
                cl_02_the_same_owner_gets_it_again_without_a_new_ttl,
                cl_03_fences_grow_with_each_fresh_acquisition,
            ],
            schedules: [
                cd_01_a_malformed_specification_is_refused_before_storage,
                cd_01_schedules_are_added_changed_and_removed_by_name,
                cd_01_a_schedule_knows_its_next_time,
                cj_13_a_cron_expression_fires_at_its_times,
                cd_02_nothing_fires_without_a_runner,
                cd_02_a_lost_lock_fires_nothing,
                cd_03_each_boundary_fires_once,
                cd_03_firing_in_several_transactions_skips_no_boundary,
                cd_03_the_schedules_that_have_waited_longest_fire_first,
                cd_03_a_fired_job_carries_its_boundary_and_its_options,
                cd_03_the_newest_64_are_replayed_oldest_first,
                cd_05_a_schedule_may_fire_only_its_latest_missed_boundary,
                cd_03_an_unchanged_schedule_keeps_its_boundary,
                cd_03_several_schedules_fire_together,
                cd_03_concurrent_runners_never_fire_twice,
                cd_03_schedules_go_on_after_reopening,
                cd_02_a_change_of_schedules_wakes_their_runner,
                cd_02_a_released_lead_wakes_waiting_runners,
            ],
            inspecting: [
                ci_01_an_empty_store_holds_nothing,
                ci_01_queues_are_counted_by_state,
                ci_01_queues_are_counted_right_after_the_clock_was_set_back,
                ci_01_streams_have_ends_and_consumers_lag,
                ci_01_locks_are_those_that_are_held,
                ci_01_schedules_show_their_next_boundary,
                co_01_an_outbox_is_a_queue_out_of_reach,
                co_01_a_delivery_is_acknowledged_or_tried_again,
                co_01_a_delivery_that_takes_too_long_is_anothers,
                co_01_a_delivery_can_expire,
            ],
        }
    };
}

all_rules! { esker_testing::compiled; World, }

/// Makes the tests of all rules and the model test for one engine.
///
/// Add `postgres` if the engine needs that server, and `slow` if the plain run leaves it out: `suite!(Engine, postgres, slow)`.
#[macro_export]
macro_rules! suite {
    ($engine:ty $(, $mark:ident)*) => {
        $crate::all_rules! { $crate::esker_testing::rules; $crate, $engine, [$($mark)*], }

        $crate::esker_testing::marked_test! { [$($mark)*] [slow]
            fn cx_04_generated_histories_agree_with_memory() {
                $crate::check_model::<$engine>();
            }
        }

        $crate::esker_testing::marked_test! { [$($mark)*] []
            fn cx_04_generated_histories_with_settings_and_steps_agree_with_memory() {
                $crate::check_controls::<$engine>();
            }
        }

        $crate::esker_testing::marked_test! { [$($mark)*] [slow_on_postgres]
            fn cq_18_generated_fleets_neither_hoard_jobs_nor_waste_slots() {
                $crate::check_fleets::<$engine>();
            }
        }

        $crate::esker_testing::marked_test! { [$($mark)*] [slow_on_postgres]
            fn cp_07_generated_handlers_end_as_an_undisturbed_run_could() {
                $crate::check_workflows::<$engine>();
            }
        }
    };
}
