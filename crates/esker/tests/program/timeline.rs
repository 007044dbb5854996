//! The timeline example of `esker-events`, and the mirror that it uses.

#[expect(dead_code, reason = "the tests replace `main`")]
#[path = "../../../events/front/examples/timeline.rs"]
mod example;

use std::{io, time::Duration};

use esker_events::{Direction, Event, EventFields as _, Events, Filter, Keys};
use esker_testing::relay::{Script, ScriptedRelay};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

/// Fails a test that hangs.
const TIMEOUT: Duration = Duration::from_mins(1);

fn note(hashtag: &str, content: &str) -> Event {
    Keys::from_seed(2).sign(1, 1_700_000_000, &[vec!["t", hashtag]], content)
}

struct Terminal {
    keyboard: mpsc::Sender<io::Result<String>>,
    screen: watch::Receiver<String>,
}

impl Terminal {
    async fn post(&self, text: &str) {
        self.keyboard.send(Ok(text.to_owned())).await.unwrap();
    }

    /// Checks a condition each time that the screen is drawn, until it holds.
    async fn wait_until(&mut self, condition: impl Fn(&str) -> bool) {
        let waiting = self.screen.wait_for(|screen| condition(screen));
        let holds = timeout(TIMEOUT, waiting).await.is_ok_and(|result| result.is_ok());
        assert!(holds, "the screen stays at:\n{}", *self.screen.borrow());
    }

    async fn shows(&mut self, texts: &[&str]) {
        self.wait_until(|screen| texts.iter().all(|text| screen.contains(*text)))
            .await;
    }
}

/// Runs the example until the user has finished.
async fn use_timeline(events: &Events, url: &str, user: impl AsyncFnOnce(Terminal)) {
    let (keyboard, input) = mpsc::channel(1);
    let (display, screen) = watch::channel(String::new());
    let draw = move |text: String| {
        display.send_replace(text);
    };
    let keys = Keys::from_seed(1);
    let app = Box::pin(example::run(events, url, "geology", &keys, input, draw));
    let (result, ()) = tokio::join!(app, user(Terminal { keyboard, screen }));
    result.unwrap();
}

#[tokio::test]
async fn the_timeline_works_offline_catches_up_and_updates_live() {
    let relay = ScriptedRelay::new(Script::default());
    relay.add(note("geology", "granite").json());
    relay.add(note("cooking", "soup").json());
    let url = relay.listen();
    let events = esker_events::open("memory:").await.unwrap();

    relay.set_down(true);
    use_timeline(&events, &url, async |mut terminal: Terminal| {
        terminal.post(" ").await;
        terminal.post("basalt").await;
        terminal.shows(&["basalt", "[interrupted"]).await;
    })
    .await;
    assert_eq!(relay.ids().len(), 2);

    relay.set_down(false);
    use_timeline(&events, &url, async |mut terminal: Terminal| {
        terminal.shows(&["basalt", "granite", "[up to date"]).await;
        assert_eq!(relay.ids().len(), 3);
        relay.add(note("geology", "red\u{1b}marble").json());
        terminal.shows(&["red marble"]).await;
        terminal.post("obsidian").await;
        terminal.shows(&["obsidian"]).await;
        terminal.wait_until(|_| relay.ids().len() == 5).await;
    })
    .await;
    assert_eq!(events.count([Filter::default()]).await.unwrap(), 4);
    events.close().await;
}

#[tokio::test]
async fn sync_03_the_timeline_drops_a_deleted_note_and_republishes_no_stranger() {
    let granite = note("geology", "granite");
    let first = ScriptedRelay::new(Script::default());
    first.add(granite.json());
    first.add(note("geology", "marble").json());
    let events = esker_events::open("memory:").await.unwrap();

    use_timeline(&events, &first.listen(), async |mut terminal: Terminal| {
        terminal.shows(&["granite", "marble", "[up to date"]).await;
        let id = granite.id().to_string();
        let deletion = Keys::from_seed(2).sign(5, 1_700_000_001, &[vec!["e", &id]], "");
        first.add(deletion.json());
        terminal.wait_until(|screen| !screen.contains("granite")).await;
    })
    .await;

    let second = ScriptedRelay::new(Script::default());
    use_timeline(&events, &second.listen(), async |mut terminal: Terminal| {
        terminal.shows(&["marble", "[up to date"]).await;
    })
    .await;
    assert_eq!(second.ids().len(), 0);
    events.close().await;
}

#[tokio::test]
async fn sync_08_a_mirror_of_the_default_filter_transfers_everything_until_it_is_dropped() {
    let relay = ScriptedRelay::new(Script::default());
    relay.add(note("cooking", "soup").json());
    let events = esker_events::open("memory:").await.unwrap();
    let mut stored = events.live([Filter::default()]).await.unwrap();

    // The mirror's task owns the sender, so the channel closes when the task ends.
    let (sender, mut progress) = mpsc::unbounded_channel();
    let synchronisation = events
        .synchronisation(&relay.listen(), Direction::Down)
        .telling(move |_| sender.send(()).map_err(io::Error::other));
    let mirror = events.mirror_with(synchronisation, [Filter::default()]);
    timeout(TIMEOUT, stored.next()).await.unwrap().unwrap();
    assert_eq!(stored.events()[0].content(), "soup");
    assert!(!progress.is_closed());

    drop(mirror);
    let ended = async { while progress.recv().await.is_some() {} };
    timeout(TIMEOUT, ended).await.expect("the mirror should stop");
    events.close().await;
}
