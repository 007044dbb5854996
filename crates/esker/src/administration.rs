//! The parts that all commands on a relay's settings share: opening the store, and reporting a change (RELAY-44).
//!
//! A change is in force once it is stored. Hiding, restoring or deleting the events that it affects
//! takes longer, and is called *carrying it out*. The leader does that. If no relay leads, the
//! command becomes the leader itself.

mod describe;
mod readers;
mod trial;

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use esker_relay::internal::{Administration, Change, Relay, Subject};

pub(crate) use self::{
    describe::{entry_of, events, sentence, shown, to_json, with_files},
    readers::{has_room_records, has_rooms, readership},
    trial::access_after_trial,
};
use crate::{
    commands::serve::policies,
    config::Config,
    context::Context,
    exit::Exit,
    output,
    store::{self, Access, OpenStore, Purpose, jobs_only::JobDatabase},
};

const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(10);

/// The error for a change that newer ones have pushed out of the history.
const NO_LONGER_LISTED: &str = "the change is no longer listed";

/// The settings of the configured store, as a command sees them.
pub(crate) struct Settings {
    /// Reads and changes the settings directly in the store, whether or not a relay is running.
    pub(crate) relay: Administration,
    pub(crate) json: bool,
}

/// Opens the store, and reads its settings. The caller closes the store. Reading adds no tables to a file that has only events.
pub(crate) async fn open_for(config: &Config, access: Access) -> anyhow::Result<(OpenStore, Administration)> {
    let has_settings = access != Access::Read || store::has_coordination(config);
    let store = if has_settings {
        store::open_settings(config, access).await?
    } else {
        store::open(config, Purpose::Events, access).await?
    };

    // A file that has only events has no settings, so an empty store in memory stands in for them.
    let coordination = match store.coordination() {
        Ok(coordination) => coordination.clone(),
        Err(_) => esker_coord::open("memory:").await?,
    };

    let relay =
        Administration::open(Arc::clone(store.events()), coordination, policies::setup(config)).await?;
    Ok((store, relay))
}

pub(crate) fn relay(config: &Config, store: &OpenStore) -> anyhow::Result<Relay> {
    Ok(Relay(
        Arc::clone(store.events()),
        store.coordination()?.clone(),
        policies::setup(config),
    ))
}

/// Runs `work` on the settings, and closes the store afterwards.
pub(crate) async fn run(
    context: &Context,
    access: Access,
    work: impl AsyncFnOnce(&Settings) -> anyhow::Result<()>,
) -> anyhow::Result<Exit> {
    let store = store::open_settings(&context.config, access).await?;
    run_and_close(context, store, work).await
}

/// Like [`run`], for work on existing rooms or invites. A job database has none, and looking for them would create a
/// signing key for the relay in it. So an empty relay in memory takes its place.
pub(crate) async fn run_on_existing_community(
    context: &Context,
    access: Access,
    work: impl AsyncFnOnce(&Settings) -> anyhow::Result<()>,
) -> anyhow::Result<Exit> {
    let config = &context.config;
    let store = match JobDatabase::find(config, &store::configured(config)?).await? {
        Some(_) => store::jobs_only::empty_relay(config).await?,
        None => store::open(config, Purpose::Administration, access).await?,
    };
    run_and_close(context, store, work).await
}

async fn run_and_close(
    context: &Context,
    store: OpenStore,
    work: impl AsyncFnOnce(&Settings) -> anyhow::Result<()>,
) -> anyhow::Result<Exit> {
    let events = Arc::clone(store.events());
    let setup = policies::setup(&context.config);
    let working = async {
        let relay = Administration::open(events, store.coordination()?.clone(), setup).await?;
        let settings = Settings {
            relay,
            json: context.json,
        };
        if context.unless_interrupted(work(&settings)).await?.is_some() {
            return Ok(Exit::Done);
        }

        // The user has interrupted the command. Give up the leadership, so that a relay can carry out the rest at once.
        settings.relay.resign().await;
        for number in settings.relay.pending() {
            eprintln!(
                "change {number} is in force; the relay, or the next command that changes something, moves the rest of its events"
            );
        }
        Ok(Exit::Interrupted)
    };

    let exit = working.await;
    store.close().await;
    exit
}

impl Settings {
    /// Waits until a change is carried out, and prints what it did.
    pub(crate) async fn report(&self, number: i64) -> anyhow::Result<()> {
        self.report_all(&[number]).await
    }

    /// Like [`report`](Self::report), for several changes. `numbers` must have the oldest first.
    pub(crate) async fn report_all(&self, numbers: &[i64]) -> anyhow::Result<()> {
        self.carry_out(*numbers.last().context(NO_LONGER_LISTED)?).await?;

        for number in numbers {
            let listed = self.relay.change_at(*number).context(NO_LONGER_LISTED)?;
            // A change that waits for free space has not recorded its files yet.
            let files = if listed.is_deferred {
                self.relay.count_files(&listed.change).await?
            } else {
                listed.files
            };
            self.print(*number, files)?;
        }
        Ok(())
    }

    /// Waits until all changes up to number `last` are carried out.
    pub(crate) async fn carry_out(&self, last: i64) -> anyhow::Result<()> {
        let notice = async {
            tokio::time::sleep(WAIT_NOTICE_DELAY).await;
            eprintln!(
                "change {last} is in force; waiting until its events are moved, which Ctrl-C leaves to the relay"
            );
            std::future::pending().await
        };

        let carried_out = tokio::select! {
            done = Box::pin(self.relay.carry_out(last)) => done,
            never = notice => never,
        };
        carried_out
            .with_context(|| format!("change {last} is in force, but not all of its events are moved yet"))
    }

    /// Counts the uploaded files that a change names directly. A file is banned like an event, by its hash.
    pub(crate) async fn files_named(&self, change: &Change) -> anyhow::Result<u64> {
        Ok(match change.subject {
            Subject::Event => self.relay.count_files(change).await?,
            _ => 0,
        })
    }

    /// Prints a list as a JSON array, or a line for each item. Without JSON, an empty list gets a note on standard error.
    pub(crate) fn print_list<T>(
        &self,
        items: &[T],
        to_json: impl Fn(&T) -> serde_json::Value,
        to_line: impl Fn(&T) -> String,
        if_empty: &str,
    ) -> anyhow::Result<()> {
        if self.json {
            return print_array(items.iter().map(to_json));
        }

        if items.is_empty() {
            eprintln!("{if_empty}");
        }
        Ok(items.iter().map(to_line).try_for_each(output::line)?)
    }

    /// Prints the change with this number, which has affected `files` uploaded files.
    pub(crate) fn print(&self, number: i64, files: u64) -> anyhow::Result<()> {
        let listed = &self.relay.change_at(number).context(NO_LONGER_LISTED)?;
        let text = format!("change {number}: {}", sentence(listed, files));
        Ok(output::result(
            self.json,
            with_files(to_json(listed), files),
            text,
        )?)
    }
}

pub(crate) fn print_array(objects: impl Iterator<Item = serde_json::Value>) -> anyhow::Result<()> {
    let array: serde_json::Value = objects.collect();
    Ok(output::line(format_args!("{array:#}"))?)
}
