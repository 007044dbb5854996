//! Authentication, a relay that hangs up, and a store that closes.

use esker_events_sync::Direction;
use esker_nostr::Keys;
use esker_testing::relay::{Auth, Oversize};
use tokio::time::{sleep, timeout};

use super::{
    both_sorts_of_relay, builder, download_once, geology, interrupt, notes_by, up_to_date, without_nip_77,
};
use crate::support::{MINUTE, Pair, notes, script};

#[tokio::test(start_paused = true)]
async fn sync_01_the_key_authenticates_and_stays_out_of_debug_output() {
    let mut pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
    pair.url = "ws://scripted.test/?token=hunter2";
    pair.add_there(&notes(0..3));
    let builder = builder(&pair)
        .authenticating(Keys::from_seed(7))
        .download([notes_by([1])]);
    let text = format!("{builder:?}");
    assert!(
        text.contains("scripted.test") && !text.contains("hunter2") && !text.contains("Keys"),
        "{text}"
    );

    let _mirror = up_to_date(builder).await;
    assert_eq!(pair.counts().await, (3, 3));
}

#[tokio::test(start_paused = true)]
async fn sync_09_a_demand_for_authentication_is_shown_once_and_ends_with_it() {
    for restarts in [false, true] {
        let pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
        pair.add_there(&notes(0..3));
        let app = || builder(&pair).download([notes_by([1])]);
        let mut mirror = app().try_start().unwrap();
        sleep(3 * MINUTE).await;
        let line = mirror.status().to_string();
        assert_eq!(line.matches("auth-required").count(), 1, "{line}");
        assert!(!line.contains('{') && line.len() < 250, "{line}");

        pair.relay.change(|script| script.auth = Auth::Never);
        interrupt(&pair, &mut mirror, restarts.then(app)).await;
        assert_eq!(pair.counts().await, (3, 3));
        assert!(mirror.status().is_up_to_date(), "{mirror:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_both_mirrors_split_a_filter_over_which_the_relay_hangs_up() {
    for is_client in [false, true] {
        for pair in both_sorts_of_relay() {
            pair.relay
                .change(|script| script.most_bytes = Some((2_000, Oversize::Disconnect)));
            pair.add_there(&notes(0..5));
            if is_client {
                download_once(&pair, notes_by(1..70)).await;
            } else {
                let mirror = pair.mirror(Direction::Down, notes_by(1..70));
                sleep(50 * MINUTE).await;
                assert!(mirror.status().is_up_to_date(), "{}", mirror.status());
            }
            assert_eq!(pair.counts().await, (5, 5));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_ends_when_its_store_closes() {
    let pair = without_nip_77();
    let mut mirror = up_to_date(builder(&pair).download([geology()])).await;
    pair.store.close().await;
    assert_eq!(timeout(MINUTE, mirror.next_status()).await, Ok(None));
}
