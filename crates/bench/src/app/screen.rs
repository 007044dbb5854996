//! The requests of an app's first screen. Later ones depend on the answers to earlier ones.
//!
//! The screen loads in three rounds: the user's own lists; the feed; and then the profiles and reactions for that feed,
//! together with the user's notifications. The filters use the Nostr event kinds that real apps ask for.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use serde_json::json;

use crate::{
    client::{Reply, Socket, after},
    corpus_summary::{ARTICLE, CorpusSummary, skewed},
    random::Random,
};

/// The filters that a user's app knows when it opens.
pub(super) struct User {
    /// The user's profile, contact list, mute list and relay list.
    lists: String,
    /// The newest posts of the authors that the user follows.
    feed: String,
    /// The replies, reposts, reactions and zaps that mention the user.
    notifications: String,
}

/// The ids of a feed's notes and the keys of their authors, each as a JSON string with its quotes.
#[derive(Default)]
struct FeedContents {
    notes: BTreeSet<Vec<u8>>,
    authors: BTreeSet<Vec<u8>>,
}

/// The subscriptions of one screen. They stay open until it is complete.
struct Screen<'s> {
    socket: &'s mut Socket,
    /// The screen's number. Its subscription ids have the form `NUMBER:INDEX`.
    number: usize,
    opened_subscriptions: usize,
    subscriptions_with_eose: usize,
    events: u64,
}

impl User {
    /// Makes a random user, who follows 50 to 800 authors, preferably busy ones.
    pub(super) fn new(corpus_summary: &CorpusSummary, random: &mut Random) -> Self {
        let own = [corpus_summary.authors[random.below(corpus_summary.authors.len())].to_string()];
        let follows = random.range(50, 801);
        let mut feed = json!({
            "authors": skewed(random, &corpus_summary.authors, follows), "kinds": [1, 6, 16, 20, 1111, ARTICLE], "limit": 100,
        });
        // Half of the users have scrolled back in their feed.
        if random.percent(50) {
            feed["until"] = corpus_summary.recent_time(random).into();
        }
        Self {
            lists: json!({ "authors": own, "kinds": [0, 3, 10_000, 10_002] }).to_string(),
            feed: feed.to_string(),
            notifications: json!({ "#p": own, "kinds": [1, 6, 7, 9735], "limit": 50 }).to_string(),
        }
    }

    /// Asks for everything on the first screen, and returns the number of events. `number` must be unique among the
    /// screens of the socket.
    pub(super) async fn open_app(&self, socket: &mut Socket, number: usize) -> anyhow::Result<u64> {
        let mut screen = Screen {
            socket,
            number,
            opened_subscriptions: 0,
            subscriptions_with_eose: 0,
            events: 0,
        };
        screen.subscribe(self.lists.as_bytes());
        screen.read(|_| Ok(())).await?;

        let mut feed = FeedContents::default();
        screen.subscribe(self.feed.as_bytes());
        screen.read(|event| feed.add(event)).await?;

        // The profiles and relay lists of the feed's authors, and the replies, reposts, reactions and zaps of its
        // notes.
        if !feed.notes.is_empty() {
            screen.subscribe(&filter(r#"{"kinds":[0,10002],"authors":["#, feed.authors));
            screen.subscribe(&filter(
                r##"{"kinds":[1,6,7,9735],"limit":500,"#e":["##,
                feed.notes,
            ));
        }
        screen.subscribe(self.notifications.as_bytes());
        screen.read(|_| Ok(())).await?;
        Ok(screen.close())
    }
}

/// Completes a filter whose last field is a list.
fn filter(start: &str, values: BTreeSet<Vec<u8>>) -> Vec<u8> {
    [start.as_bytes(), &Vec::from_iter(values).join(&b','), b"]}"].concat()
}

impl FeedContents {
    /// Records the id and the author of an `EVENT` message, without parsing its JSON.
    fn add(&mut self, event: &[u8]) -> anyhow::Result<()> {
        let field = |name: &[u8]| {
            // 64 hex digits and two quotes.
            let value = after(event, name).and_then(|rest| rest.trim_ascii_start().get(..66));
            value
                .map(<[u8]>::to_vec)
                .context("the relay sent an event without an id or an author")
        };
        self.notes.insert(field(b"\"id\":")?);
        self.authors.insert(field(b"\"pubkey\":")?);
        Ok(())
    }
}

impl Screen<'_> {
    /// Queues a `REQ`, which the next `read` sends.
    fn subscribe(&mut self, filter: &[u8]) {
        let start = format!("[\"REQ\",\"{}:{}\",", self.number, self.opened_subscriptions);
        self.socket.queue(&[start.as_bytes(), filter, b"]"]);
        self.opened_subscriptions += 1;
    }

    /// Reads the stored events of the new subscriptions.
    async fn read(&mut self, mut take: impl FnMut(&[u8]) -> anyhow::Result<()>) -> anyhow::Result<()> {
        while self.subscriptions_with_eose < self.opened_subscriptions {
            let message = self.socket.answer("EOSE").await?;
            match Reply::of(message) {
                Reply::Event => {
                    self.events += 1;
                    take(message)?;
                }
                Reply::Eose => self.subscriptions_with_eose += 1,
                // Some relays confirm a CLOSE.
                _ if is_closed_before(message, self.number) => {}
                _ => bail!(
                    "the relay answered a REQ with {}",
                    String::from_utf8_lossy(message)
                ),
            }
        }
        Ok(())
    }

    /// Queues the end of the subscriptions, and returns the number of events.
    fn close(self) -> u64 {
        for subscription in 0..self.opened_subscriptions {
            let message = format!("[\"CLOSE\",\"{}:{subscription}\"]", self.number);
            self.socket.queue(&[message.as_bytes()]);
        }
        self.events
    }
}

/// Returns `true` if the message is a `CLOSED` for a screen other than `number`.
fn is_closed_before(message: &[u8], number: usize) -> bool {
    let name = message
        .strip_prefix(b"[\"CLOSED\"")
        .and_then(|rest| after(rest, b"\""));
    name.is_some_and(|name| !name.starts_with(format!("{number}:").as_bytes()))
}
