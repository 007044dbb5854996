//! An offline-first timeline. It shows the newest notes with one hashtag, and posts each line that you type.
//!
//! The screen reads only from the local store, and posts go only into the local store. A mirror exchanges notes with the
//! relay whenever it can connect. `docs/event-store/library.md` shows how to run this program.

use std::{env, error::Error, io, sync::Arc, thread};

use esker_events::{Event, EventFields as _, Events, Filter, Keys, Status, api::Clock, nip19};
use tokio::sync::mpsc;

const NOTE: u16 = 1;
const VISIBLE_NOTES: u64 = 20;
const CLEAR_SCREEN: &str = "\x1b[2J\x1b[H";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [store, relay, hashtag] = arguments.as_slice() else {
        return Err("usage: timeline STORE RELAY HASHTAG".into());
    };
    let secret = env::var("NOSTR_SECRET_KEY").unwrap_or_default();
    let keys =
        nip19::secret_key(&secret).ok_or("set NOSTR_SECRET_KEY to an nsec or to 64 hexadecimal digits")?;

    let (keyboard, input) = mpsc::channel(1);
    thread::spawn(move || {
        io::stdin()
            .lines()
            .try_for_each(|line| keyboard.blocking_send(line))
    });
    let draw = |screen: String| println!("{CLEAR_SCREEN}{screen}\nType a note, or press Ctrl-D to quit.");

    let events = esker_events::open(store).await?;
    let result = run(&events, relay, hashtag, &keys, input, draw).await;
    events.close().await;
    result
}

/// Draws the timeline after each change, until the input ends.
pub(crate) async fn run(
    events: &Events,
    relay: &str,
    hashtag: &str,
    keys: &Keys,
    mut input: mpsc::Receiver<io::Result<String>>,
    mut draw: impl FnMut(String),
) -> Result<(), Box<dyn Error>> {
    let notes = Filter::default().kinds([NOTE]).tag('t', [hashtag]);
    let newest = events.live([notes.clone().limit(VISIBLE_NOTES)]).await?;
    let mut results = newest.into_stream();
    let mut timeline = results.next().await.ok_or("the store is closed")??;

    // The mirror downloads everybody's notes and their deletions, but publishes only what the user wrote.
    let own_notes = notes.clone().authors([keys.public()]);
    let mut mirror = events
        .client_mirror(relay)
        .download([notes])
        .upload([own_notes])
        .try_start()?;

    loop {
        draw(render(&timeline, &mirror.status()));
        tokio::select! {
            result = results.next() => {
                timeline = result.ok_or("the store is closed")??;
            }
            status = mirror.next_status() => {
                status.ok_or("the mirror has stopped")?;
            }
            line = input.recv() => {
                let Some(text) = line.transpose()? else { break };
                if !text.trim().is_empty() {
                    let note = keys.sign(NOTE, Clock::system().now(), &[vec!["t", hashtag]], &text);
                    // Unlike `insert`, this returns an error unless the store accepts the note.
                    events.insert_together([note]).await?;
                }
            }
        }
    }
    mirror.stop().await;
    Ok(())
}

/// One line for each note, oldest first, and a status line.
fn render(timeline: &[Arc<Event>], status: &Status) -> String {
    let notes = timeline.iter().rev();
    let lines: Vec<String> = notes
        .map(|note| format!("{:.12}  {}", nip19::npub(note.pubkey()), note.content()))
        .chain([format!("[{status}]")])
        // Text from the network must not control the terminal.
        .map(|line| line.replace(char::is_control, " "))
        .collect();
    lines.join("\n")
}
