use std::{sync::Arc, time::Duration};

use esker_events_api::Options;
use esker_events_memory::MemoryStore;
use esker_external::Connector;
use serde_json::json;
use tokio::time::sleep;

use super::*;
use crate::{
    settings::tests::{DAY, NOW, settings},
    tls::{
        Authority, CertificateSource, Identity, ordering,
        rate_limits::{ACCOUNTS, LOST_CERTIFICATES, ORDERS},
    },
    url::Url,
};

fn node() -> Arc<Node> {
    Node::in_memory(Arc::new(MemoryStore::open(Options::default())), settings(|_| {}))
}

/// Makes an attempt in which every validation fails, and returns for each whether it was HTTP-01.
fn fail_validations(entry: &mut CertificateEntry, now: i64) -> Vec<bool> {
    let mut challenges = Vec::new();
    entry.begin_attempt(now);
    while entry.within_limits_at() <= now && challenges.last() != Some(&true) {
        challenges.push(entry.prefers_http);
        entry.open_order(String::new(), now);
        entry.challenge = Some(Challenge {
            token: String::new(),
            key_authorization: String::new(),
        });
        entry.close_order(now);
    }
    entry.fail(&OrderFailure::new(FailureCause::Dns, "no record"), now);
    challenges
}

fn restart(entry: &mut CertificateEntry, now: i64) {
    *entry = serde_json::from_str(&serde_json::to_string(entry).unwrap()).unwrap();
    entry.apply_retry_request(entry.retry_request + 1, now);
}

fn finalized_order() -> CertificateEntry {
    let mut entry = CertificateEntry::default();
    entry.begin_attempt(0);
    entry.open_order(String::new(), 0);
    entry.set_order_key(String::new(), 0);
    entry
}

#[test]
fn relay_135_an_interrupted_attempt_is_reported_as_a_failure() {
    let mut entry = CertificateEntry::default();
    assert!(!entry.note_interruption());
    entry.begin_attempt(0);
    assert!(entry.note_interruption() && entry.error.is_some());
    assert!(!entry.note_interruption());
    entry.succeed(String::new(), 60, 0);
    assert!(!entry.note_interruption() && entry.error.is_none());
}

#[test]
fn relay_133_a_certificate_is_renewed_after_two_thirds_or_when_the_authority_says() {
    let mut entry = CertificateEntry::default();
    entry.succeed(String::new(), 90 * DAY, 0);
    assert!((57 * DAY..=60 * DAY).contains(&entry.due_at()));
    assert!(!entry.renew_within(57 * DAY, 60 * DAY) && !entry.renew_within(9, 8));
    assert!(entry.renew_within(10 * DAY, 11 * DAY));
    assert!((10 * DAY..=11 * DAY).contains(&entry.due_at()));
    // A wrong clock makes every window look past.
    assert!(entry.renew_within(-9, -8));
    assert_eq!(entry.due_at(), 2 * DAY);
}

#[test]
fn relay_133_a_clock_that_is_set_back_delays_no_renewal() {
    let mut entry = CertificateEntry::default();
    entry.succeed(String::new(), 90 * DAY, 1000 * DAY);
    entry.saved_at = 1000 * DAY;
    assert!(!entry.follow_clock(1000 * DAY - 600));
    assert!(entry.follow_clock(0));
    assert!((57 * DAY..=60 * DAY).contains(&entry.due_at()));
}

#[test]
fn relay_189_automatic_attempts_always_leave_a_validation_to_the_operator() {
    let mut entry = CertificateEntry::default();
    let mut times = Vec::new();
    while entry.due_at() < 365 * DAY {
        let now = entry.due_at();
        assert_eq!(fail_validations(&mut entry, now), [false, true]);
        assert!(entry.allowed_at() <= now);
        times.push(now);
    }
    assert_eq!(times[..6], [0, 120, 1442, 2884, 5284, 8884]);
    let last_hourly = times.windows(2).find(|pair| pair[1] - pair[0] > 3600).unwrap()[0];
    assert_eq!(last_hourly / DAY, 19);
}

#[tokio::test]
async fn relay_189_a_request_skips_one_back_off_but_not_retry_after() {
    let node = node();
    let mut entry = CertificateEntry::default();
    fail_validations(&mut entry, NOW);
    entry.save(&node, "key").await.unwrap();
    CertificateEntry::request_retry(&node, "key").await.unwrap();
    // The leader's writes cannot overwrite another node's request.
    entry.save(&node, "key").await.unwrap();
    entry = CertificateEntry::load(&node, "key").await.unwrap();
    assert!(entry.due_at() <= NOW && entry.error.is_none());

    fail_validations(&mut entry, NOW);
    entry.obey_retry_after(Duration::from_secs(30), NOW);
    entry.save(&node, "key").await.unwrap();
    assert_eq!(
        CertificateEntry::load(&node, "key").await.unwrap().due_at(),
        NOW + 1442
    );
    CertificateEntry::request_retry(&node, "key").await.unwrap();
    entry = CertificateEntry::load(&node, "key").await.unwrap();
    assert_eq!(entry.due_at(), NOW + 31);
    assert!(entry.error.is_some());

    entry.succeed(String::new(), 90 * DAY, NOW);
    restart(&mut entry, NOW);
    assert!(entry.due_at() >= NOW + 57 * DAY);
}

#[test]
fn relay_190_a_year_of_restarts_stays_within_the_limits_on_failed_validations() {
    let mut entry = CertificateEntry::default();
    let mut failures = Vec::new();
    let mut now = 0;
    while now < 365 * DAY {
        failures.extend(
            fail_validations(&mut entry, now)
                .into_iter()
                .map(|by_http| (now, by_http)),
        );
        restart(&mut entry, now);
        now = now.max(entry.due_at());
    }
    assert_eq!(
        failures[3..7],
        [(0, true), (0, false), (721, true), (1442, false)]
    );
    // Let's Encrypt's buckets, measured in seconds of refilling.
    for (capacity, refill) in [(5, 720), (1152, DAY)] {
        let mut level = capacity * refill;
        let mut previous = 0;
        for &(time, _) in &failures {
            level = i64::min(level + time - previous, capacity * refill) - refill;
            previous = time;
            assert!(level >= 0, "over {capacity} at {time}");
        }
    }
}

#[test]
fn relay_190_accounts_orders_and_lost_certificates_are_limited_but_resuming_is_not() {
    for (limit, capacity, wait) in [
        (ACCOUNTS, 10, 1081),
        (ORDERS, 100, 121),
        (LOST_CERTIFICATES, 4, 122_401),
    ] {
        let mut entry = CertificateEntry::default();
        entry.usage.spend(&limit, capacity, NOW);
        entry.usage.refund(&limit);
        assert_eq!(entry.due_at(), NOW);
        entry.usage.spend(&limit, 1, NOW);
        restart(&mut entry, NOW);
        assert_eq!(entry.due_at(), NOW + wait);
        entry.open_order(String::new(), NOW);
        assert_eq!(entry.allowed_at(), 0);
    }
}

#[tokio::test]
async fn relay_190_the_pause_and_the_failures_that_ed196c27_stored_still_count() {
    let node = node();
    let stored = json!({ "key": {
        "account": { "id": "account" }, "pem": "chain", "challenge": null, "error": "refused", "validations": 2, "attempts": 2,
        "renew_at": 0, "not_before": NOW + 480, "saved_at": NOW,
    } });
    node.save_blob(BLOB, &stored).await.unwrap();
    CertificateEntry::request_retry(&node, "key").await.unwrap();
    let entry = CertificateEntry::load(&node, "key").await.unwrap();
    assert!(entry.account.is_some() && entry.pem.is_some() && entry.error.is_some());
    assert_eq!(entry.due_at(), NOW + 480);
    assert_eq!(entry.usage.available_at(&FAILED_VALIDATIONS, 3), NOW);
}

#[tokio::test(start_paused = true)]
async fn relay_190_a_leader_that_starts_in_the_past_waits_ten_minutes_before_it_follows_the_clock() {
    let node = node();
    // No attempt becomes due, and this is no URL that one could connect to.
    let authority = Authority {
        directory: "/unused".to_owned(),
        email: None,
        connector: Connector::default(),
        has_http_port: false,
    };
    let source = CertificateSource::Authority(authority.clone());
    let identity = Identity::new(Url::parse("wss://relay.test").unwrap(), source).unwrap();
    let key = identity.entry_name(&authority);
    let mut entry = CertificateEntry::default();
    entry.usage.spend(&FAILED_VALIDATIONS, 5, NOW);
    entry.save(&node, &key).await.unwrap();
    node.clock.set(1000);
    let leader = tokio::spawn(ordering::keep_valid(Arc::clone(&node), identity, authority));
    for (seconds, due_at) in [(598, NOW + 721), (4, 1721)] {
        sleep(Duration::from_secs(seconds)).await;
        assert_eq!(
            CertificateEntry::load(&node, &key).await.unwrap().due_at(),
            due_at
        );
    }
    leader.abort();
}

#[test]
fn relay_191_an_order_outlasts_a_day_of_outage_but_only_an_hour_of_refusals() {
    for (cause, now, is_kept) in [
        (FailureCause::AuthorityUnavailable, DAY - 1, true),
        (FailureCause::AuthorityUnavailable, DAY, false),
        (FailureCause::NotFound, 3599, true),
        (FailureCause::NotFound, 3600, false),
    ] {
        let mut entry = finalized_order();
        entry.attempts = 9;
        entry.fail(&OrderFailure::new(cause, ""), now);
        assert_eq!(entry.order_key().is_some(), is_kept);
        assert_eq!(entry.usage.is_empty(), is_kept);
        assert_eq!(entry.due_at() - now, if is_kept { 300 } else { 3600 });
    }
}

#[test]
fn relay_191_a_certificate_that_was_downloaded_late_is_renewed_in_time() {
    let mut entry = finalized_order();
    entry.succeed(String::new(), 6 * DAY, 3 * DAY);
    assert!((3 * DAY..=4 * DAY).contains(&entry.due_at()));
}

#[test]
fn relay_191_neither_server_errors_nor_retry_after_keep_a_stuck_order_open() {
    let still_processing = OrderFailure {
        retry_after: Some(Duration::from_secs(3)),
        ..OrderFailure::new(FailureCause::Other, "")
    };
    let mut pending = CertificateEntry::default();
    pending.open_order(String::new(), 0);
    for (mut entry, failure) in [
        (finalized_order(), still_processing),
        (pending, OrderFailure::new(FailureCause::AuthorityUnavailable, "")),
    ] {
        entry.fail(&failure, 3599);
        assert!(entry.order_url().is_some());
        entry.fail(&failure, 3600);
        assert!(entry.order_url().is_none());
    }
}

#[test]
fn relay_189_a_refused_signing_request_does_not_count_as_a_lost_certificate() {
    for cause in [FailureCause::Caa, FailureCause::Dns, FailureCause::RejectedName] {
        let mut entry = finalized_order();
        entry.fail(&OrderFailure::new(cause, ""), 3600);
        assert!(entry.order_url().is_none() && entry.usage.is_empty());
    }
}

#[test]
fn relay_133_every_second_attempt_to_renew_leaves_out_the_predecessor() {
    let mut entry = CertificateEntry::default();
    for expected in [true, false, true] {
        entry.begin_attempt(0);
        assert_eq!(entry.names_predecessor(), expected);
    }
}
