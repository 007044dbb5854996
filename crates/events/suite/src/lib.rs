//! The event store contract as tests, generic over the engine: every rule by its id, and the comparison with memory.
//!
//! An engine's tests say [`suite!`] once, with a type that implements [`Engine`]:
//!
//! ```
//! use std::sync::Arc;
//!
//! use esker_events_api::{EventStore, Options};
//! use esker_events_memory::MemoryStore;
//!
//! struct Memory(Arc<MemoryStore>);
//!
//! impl esker_events_suite::Engine for Memory {
//!     const HAS_BUDGET: bool = false;
//!
//!     async fn open(options: Options) -> Self {
//!         Self(Arc::new(MemoryStore::open(options)))
//!     }
//!
//!     fn store(&self) -> Arc<dyn EventStore> {
//!         self.0.clone()
//!     }
//! }
//!
//! esker_events_suite::suite!(Memory);
//! ```

// Tests say by their names and assertions what they are about.
#![allow(missing_docs)]
// All rules have the same signature, also those that await nothing.
#![allow(clippy::unused_async)]

pub mod audiences;
pub mod changes;
pub mod checking;
pub mod counting;
pub mod deleting;
pub mod engine;
pub mod events;
pub mod expiring;
pub mod filters;
pub mod following;
pub mod guarding;
pub mod holding;
pub mod model;
mod naive;
pub mod reconciling;
pub mod replies;
pub mod results;
pub mod searching;
pub mod selecting;
pub mod stats_and_budgets;
pub mod turns;
pub mod versions;
pub mod world;
pub mod writing;

pub use engine::{Engine, run};
#[doc(hidden)]
pub use esker_testing;
pub use model::{check_model, run_model};
pub use world::World;

/// The list of all rules but those of search. The macro that comes first gets it, after the tokens that follow.
#[doc(hidden)]
#[macro_export]
macro_rules! all_rules {
    ($to:path; $($first:tt)*) => {
        $to! { $($first)*
            filters: [
                store_f01_since_and_until_are_inclusive,
                store_f02_ids_match_whole_lowercase_hex_only,
                store_f02_authors_match_whole_lowercase_hex_only,
                store_f03_values_are_alternatives_and_names_must_all_match,
                store_f03_tags_all_needs_every_value,
                store_f04_a_filter_sees_the_first_value_of_its_own_name,
                store_f04_a_tag_needs_a_value_and_a_one_letter_name,
                store_f04_values_compare_whole_and_exact,
                store_i01_results_are_the_same_before_during_and_after_an_index_is_built,
                store_f05_an_event_with_an_address_has_its_d,
                store_f06_every_value_finds_exactly_its_own,
                store_f06_ids_with_the_same_first_half_are_told_apart,
                store_f06_authors_with_the_same_first_half_are_told_apart,
            ],
            results: [
                store_f07_several_filters_are_a_union,
                store_f07_each_filter_has_its_own_limit,
                store_f08_ties_go_by_id_on_every_path,
                store_f09_a_merge_over_authors_finds_what_a_scan_finds,
                #[slow_on_postgres]
                store_f09_a_feed_is_complete_while_others_write,
                store_f09_a_merge_over_tag_values_finds_what_a_scan_finds,
                store_f09_many_rare_tags_and_a_frequent_one_are_found_in_all_kinds,
                store_f10_the_empty_filter_matches_everything_and_deletes_nothing,
                store_f11_an_empty_list_matches_nothing,
                store_f12_limits_keep_the_newest,
                #[slow_on_postgres]
                store_f12_no_limit_is_no_hidden_limit,
                #[slow_on_postgres]
                store_f13_store_and_matcher_agree,
                store_f14_no_filters_match_nothing,
                store_f16_a_reader_sees_only_own_private_events,
                store_s01_a_search_made_only_of_extensions_constrains_nothing,
                store_s05_without_search_a_search_matches_nothing,
            ],
            writing: [
                store_w03_ephemeral_events_are_observed_and_never_stored,
                store_w03_ephemeral_events_obey_vanish_and_deletion,
                store_w06_gift_wraps_belong_to_their_recipient,
                store_w06_gift_wraps_vanish_with_their_recipient,
                store_w06_a_wraps_owner_is_its_first_valid_p_or_its_signer,
                store_w08_a_batch_answers_in_input_order,
                store_w08_a_batch_does_what_single_inserts_do,
                store_w08_an_event_that_the_database_refuses_does_not_affect_the_others,
                store_w08_batches_take_effect_in_the_order_of_their_calls,
                store_w09_the_same_event_again_is_a_duplicate,
                store_w09_concurrent_inserts_of_one_event_store_it_once,
                store_w09_a_closed_store_fails_and_does_not_reject,
                store_w10_reading_gives_the_canonical_bytes,
                store_w10_every_layout_is_stored_as_canonical_json,
                store_w11_a_stored_event_is_observed_and_survives_reopening,
                store_w11_a_dropped_future_undoes_nothing,
                store_w12_any_valid_event_can_be_stored_and_found,
                store_w13_a_group_is_stored_as_a_whole_or_not_at_all,
            ],
            turns: [
                store_t01_everything_in_a_turn_commits_or_nothing_does,
                store_t01_a_turn_removes_events_including_its_own,
                store_t02_a_turn_sees_every_earlier_commit_and_others_wait_for_it,
                store_t03_a_turn_with_a_failed_write_cannot_commit,
                store_t03_a_turn_needs_stores_on_one_handle,
            ],
            audiences: [
                store_a01_an_event_belongs_to_the_room_that_it_names_or_answers,
                store_a02_an_audience_outlives_the_event_that_gave_it,
                store_a03_answers_follow_an_event_that_arrives_after_them,
                store_a03_within_a_batch_no_answer_is_public_for_a_moment,
                store_a03_stored_events_get_their_audiences_once,
                store_a04_a_guard_gets_both_halves_in_one_order,
            ],
            replies: [
                store_a02_a_marked_reply_is_public_only_if_its_removed_parent_was,
                store_a02_a_removal_before_the_first_audience_proves_nothing,
                store_a02_the_log_tells_where_each_event_was_last_removed_until_it_forgets,
                store_a02_a_held_reply_waits_only_for_the_parents_that_were_never_stored,
                store_a06_a_marked_reply_ends_with_its_parent_in_any_order,
                store_a06_a_reply_and_its_answers_are_held_until_a_release,
                store_a06_a_reply_to_an_address_gets_its_room_and_no_release_takes_it_out,
            ],
            guarding: [
                store_f18_hidden_events_count_against_no_limit,
                store_f18_the_log_and_observers_leave_out_hidden_events,
            ],
            versions: [
                store_w01_a_newer_version_replaces_and_an_older_one_loses,
                #[slow_on_postgres]
                store_w01_at_the_same_time_the_lower_id_wins_in_any_order,
                store_w01_other_kinds_have_no_versions,
                store_w01_concurrent_writers_leave_one_version,
                store_w02_versions_share_kind_author_and_d,
                store_w02_no_d_is_the_empty_d_and_the_first_counts,
                store_w07_superseding_takes_everything_with_it,
            ],
            expiring: [
                store_w04_an_event_that_has_expired_on_arrival_is_rejected,
                store_w05_the_sweep_removes_expired_events_only,
                store_w05_expired_events_are_hidden_on_request_only,
                store_w05_an_expired_version_holds_its_address_until_the_sweep,
            ],
            holding: [
                store_q01_held_events_are_in_no_result_and_survive_a_restart,
                store_q01_held_events_are_read_in_pages_and_found,
                store_q02_released_events_pass_the_ordinary_rules,
                store_q02_a_failed_restoration_loses_nothing,
                store_q03_requests_to_withdraw_reach_the_quarantine,
                store_q03_a_request_covers_its_own_second_and_no_later_one,
                store_q04_a_check_names_a_damaged_event_in_the_quarantine,
                store_q05_expired_events_are_listed_and_can_be_held,
                store_q06_the_newest_old_versions_that_a_rule_selects_are_kept,
                store_q06_a_group_keeps_old_versions_unless_it_is_refused,
                store_q06_a_request_deletes_the_old_versions_that_it_covers,
                store_q06_the_limit_is_for_the_old_versions_of_one_address,
            ],
            deleting: [
                store_d01_named_events_are_deleted_at_any_time,
                store_d01_a_deletion_takes_versions_and_wraps_by_id,
                store_d02_an_address_goes_up_to_the_requests_time,
                #[slow_on_postgres]
                store_d02_an_address_takes_exactly_one_d,
                #[slow_on_postgres]
                store_d02_a_replaceable_address_needs_no_last_colon,
                store_d02_ids_and_addresses_go_in_one_request,
                store_d03_anothers_request_is_stored_and_does_nothing,
                store_d04_a_stored_request_blocks_by_id,
                store_d04_a_stored_request_blocks_by_address,
                store_d04_a_backdated_request_deletes_and_does_not_block,
                store_d04_a_relay_blocks_an_id_at_any_date,
                store_d04_a_request_blocks_as_long_as_it_is_stored,
                store_d05_a_deletion_reaches_neither_deletions_nor_vanish_requests,
                store_d05_revocable_deletions_can_be_deleted,
                store_d06_a_request_acts_for_this_relay_or_all,
                store_d09_a_request_may_name_any_url_of_the_store,
                store_d07_a_request_deletes_and_blocks_everything_up_to_its_own_second,
                store_d07_the_newest_request_counts,
                store_d07_a_request_blocks_as_long_as_it_is_stored,
                store_d07_vanished_events_are_in_no_answer,
                store_d07_a_vanished_event_gives_its_id_and_its_address_free,
                store_d07_a_request_may_follow_while_events_are_being_removed,
                store_d08_delete_removes_and_blocks_nothing,
                store_d08_delete_honours_limits_and_takes_the_newest,
            ],
            counting: [
                store_c01_a_count_is_the_size_of_the_result,
                store_c01_no_default_limit_applies_to_a_count,
                store_c03_a_long_outline_of_several_kinds_has_no_gaps,
                store_c03_an_outline_leaves_out_what_a_query_leaves_out,
                store_n01_a_snapshot_has_at_most_one_more_than_asked,
            ],
            reconciling: [
                #[slow_on_postgres]
                store_n02_both_sides_learn_what_only_one_has,
                store_n02_events_that_queries_hide_are_absent,
                store_n02_a_broken_message_is_an_error,
            ],
            stats_and_budgets: [
                store_k01_stats_cover_the_stored_events,
                store_k03_authors_missing_outbox,
                store_k05_a_query_past_its_budget_ends_with_its_filter,
                store_k05_the_pages_of_a_query_share_its_budget,
                store_k05_a_long_query_ends_and_the_store_goes_on,
            ],
            checking: [
                store_k06_a_healthy_store_is_clean,
                #[slow_on_postgres]
                store_k06_each_disagreement_is_named_and_mended,
                store_k06_events_that_should_not_be_stored_are_named,
                #[slow_on_postgres]
                store_k07_removed_events_give_their_space_back,
            ],
            changes: [
                store_l01_each_removal_is_in_the_log_with_its_reason,
                store_l02_whoever_reads_the_log_knows_what_is_stored,
                store_l02_removals_during_a_long_first_reading_are_told,
                store_l02_a_page_has_a_bound_in_bytes,
                store_l02_a_reader_learns_that_it_comes_too_late,
                store_l02_a_position_of_another_store_is_refused,
                store_l03_a_consumer_continues_where_it_was,
                store_l06_states_are_listed_by_their_prefix,
                store_l06_a_readers_state_is_kept_until_it_is_removed,
                store_l07_a_reader_with_filters_gets_their_events_in_few_pages,
                live_13_each_process_tells_of_everything_once_and_in_order,
                live_13_a_view_that_follows_the_changes_equals_the_store,
                live_14_ephemeral_events_reach_other_processes,
                #[slow_on_postgres]
                live_14_a_handle_that_closes_tells_of_an_ephemeral_event_once,
            ],
            following: [
                store_l04_a_removed_observer_is_released_and_hears_nothing,
                store_f08_every_page_size_gives_the_same_result,
                store_f07_limits_run_across_pages,
                store_f07_events_accepted_between_pages_reach_only_the_observer,
                store_f07_events_removed_between_pages_are_not_returned,
                store_f07_events_that_vanish_between_pages_are_not_returned,
                store_w11_observers_see_every_change_in_commit_order,
                store_w11_offsets_are_never_reused,
                store_w11_all_observers_see_the_same,
                store_w11_stored_and_live_parts_have_no_gap_and_no_overlap,
            ],
            selecting: [
                store_f15_one_filter_ends_with_a_whole_second,
                store_f15_a_full_second_until_is_followed_by_the_next,
                store_f15_several_filters_keep_their_limits,
                store_f15_nothing_is_claimed_about_events_that_were_not_asked_for,
                store_f15_a_second_is_completed_while_its_events_come_and_go,
                store_f15_hidden_events_are_no_more_events,
                #[slow_on_postgres]
                store_f15_clients_that_continue_with_until_get_everything,
            ],
        }
    };
}

all_rules! { esker_testing::compiled; World, }

/// Every rule's tests and the model test, for one engine.
///
/// Add `postgres` if the engine needs that server, and `slow` if the plain run leaves it out: `suite!(Engine, postgres, slow)`.
#[macro_export]
macro_rules! suite {
    ($engine:ty $(, $mark:ident)*) => {
        $crate::all_rules! { $crate::esker_testing::rules; $crate, $engine, [$($mark)*], }

        $crate::esker_testing::marked_test! { [$($mark)*] [slow]
            fn store_f09_generated_histories_agree_with_memory() {
                $crate::check_model::<$engine>();
            }
        }

        $crate::esker_testing::marked_test! { [$($mark)*] [slow_on_postgres]
            fn store_a04_generated_histories_with_rooms_agree_with_memory() {
                $crate::model::check_rooms::<$engine>();
            }
        }
    };
}

/// The list of the rules of search. The macro that comes first gets it, after the tokens that follow.
#[doc(hidden)]
#[macro_export]
macro_rules! search_rules {
    ($to:path; $($first:tt)*) => {
        $to! { $($first)*
            searching: [
                store_s02_the_most_relevant_come_first,
                store_s02_prefixes_and_patterns_have_a_relevance,
                store_s02_a_name_ranks_above_any_mention,
                store_s02_beside_other_filters_the_order_is_by_time,
                store_s02_several_searches_give_each_event_once,
                store_s03_a_search_and_the_other_conditions_must_match,
                store_s04_every_script_is_found,
                store_s04_a_search_with_too_many_words_is_an_error,
                store_s06_a_search_covers_everything_that_is_stored,
                store_s06_removed_events_are_in_no_result,
                store_s06_a_result_is_of_the_moment_of_its_first_page,
                store_s06_other_handles_find_the_same,
                store_d08_what_a_search_finds_can_be_deleted,
                store_f18_a_search_passes_over_hidden_events,
                store_a05_a_search_finds_the_events_of_the_rooms_that_it_reaches,
            ],
        }
    };
}

search_rules! { esker_testing::compiled; World, }

/// The rules for stores with search.
#[macro_export]
macro_rules! search_suite {
    ($engine:ty $(, $mark:ident)*) => {
        $crate::search_rules! { $crate::esker_testing::rules; $crate, $engine, [$($mark)*], }
    };
}
