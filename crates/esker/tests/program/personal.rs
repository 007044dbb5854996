//! The recipe for a personal relay: its history, and the old versions of its owner's lists.

mod history;
mod versions;

use esker_coord::Clock;
use esker_nostr::{Event, Keys};

use crate::support::{Folder, lines};

const OWNER: u8 = 1;

fn keys(person: u8) -> Keys {
    Keys::from_secret([person; 32]).unwrap()
}

fn key(person: u8) -> String {
    keys(person).public().to_string()
}

fn p(person: u8) -> String {
    format!("p {}", key(person))
}

/// Each tag has its elements between spaces.
fn sign(person: u8, kind: u16, ago: i64, tags: &[&str], content: &str) -> Event {
    let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
    keys(person).sign(kind, Clock::system().now() - ago, &tags, content)
}

/// Runs the recipe.
fn init(args: &[&str]) -> Folder {
    let folder = Folder::new();
    let owner = key(OWNER);
    let recipe = [
        "init",
        "personal",
        "--config",
        "esker.toml",
        "--url",
        "wss://localhost",
        "--operator",
        &owner,
    ];
    folder.ok(&[&recipe, args].concat());
    folder
}

fn import<'e>(folder: &Folder, events: impl IntoIterator<Item = &'e Event>) {
    let done = folder.pipe(&["import", "-"], &lines(events));
    assert_eq!(done.code, Some(0), "{done:?}");
}
