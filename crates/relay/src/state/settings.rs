//! The stream of settings and the quarantine, as a part of the relay's state (RELAY-100 to 103).
//!
//! This file checks and repairs the stream, copies it to another store, and compares it with a restored backup. Records
//! have the same numbers in every copy of a store, so two stores are compared record by record. A case has the number
//! of its record, so the quarantine is copied together with the records.

use std::collections::VecDeque;

use esker_coord_runtime::{Cell, Table, engine};
use esker_db_api::BoxFuture;

use crate::{
    error::Error,
    node::{
        Copier, Item, Node, Part, PartFuture, Problem, Restore, SETTINGS_STREAM, Transfer, Vanished,
        ends_membership,
        journal::{self, Condition, JournalCursor, JournalEntry},
    },
    services::ServiceError,
    settings::Record,
};

const RECORDS_LOST: &str = "the store has lost changes to the settings meanwhile; run the command again";

pub(crate) struct SettingsStream;

impl Part for SettingsStream {
    fn owns(&self, item: Item<'_>) -> bool {
        item == Item::Stream(SETTINGS_STREAM)
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(SettingsCopier::default()))
    }

    /// Applies the stored records, and computes the members of the groups that are defined by contact lists.
    fn load<'n>(&'n self, node: &'n Node) -> BoxFuture<'n, Result<(), Error>> {
        Box::pin(async move {
            node.load_changes().await?;
            node.resolve_groups().await?;
            Ok(())
        })
    }

    fn check<'n>(&'n self, node: &'n Node, repair: bool) -> PartFuture<'n, Vec<Problem>> {
        Box::pin(async move {
            // A damaged record is written again from its second copy.
            let damaged = reseal(node, Condition::Damaged, repair).await?;
            let copies = damaged.into_iter().map(|number| Problem {
                text: format!(
                    "record {number} of the relay's settings is damaged, but has an intact second copy"
                ),
                is_repaired: repair,
                is_derived: true,
            });

            // If both copies are damaged, a repair can only drop the record.
            let unreadable: Vec<i64> = node.settings().stored.unreadable.iter().copied().collect();
            let records: Vec<_> = unreadable
                .iter()
                .map(|&record| Record::Dropped { record })
                .collect();
            if repair && !records.is_empty() {
                // The stream's counter may be behind its last record. Advance it first, so that the new records follow
                // that one.
                node.repair_counter().await?;
                node.store_action(records).await?;
            }
            let lost = unreadable.into_iter().map(|number| Problem {
                text: format!(
                    "record {number} of the relay's settings cannot be read, which closes the relay; restore a backup, or let \
                     `esker check --repair` drop the record, and then see whether `esker ban` and `esker allow` miss anything"
                ),
                is_repaired: repair,
                is_derived: false,
            });

            Ok(copies.chain(lost).collect())
        })
    }

    fn is_damaged(&self, node: &Node) -> bool {
        !node.settings().stored.unreadable.is_empty()
    }

    fn carry_over<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(async move { Ok(super::restrictions::carry_over(restore).await?) })
    }

    fn carry_grants<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(super::grants::carry_over(restore))
    }

    /// Ends the memberships of vanished keys, by storing a record for each.
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> PartFuture<'n> {
        Box::pin(async move {
            node.read_changes().await?;
            let settings = node.snapshot();
            let now = node.clock.now();

            // A request does not end a membership that began after it. A key that the settings do not mention needs no
            // record.
            let is_meant = |(key, at): &(&_, &i64)| {
                let joined = settings.stored.privileged_at(key);
                joined.is_none_or(|joined| ends_membership(**at, joined, now))
                    && settings.stored.mentions(**key)
            };
            let record = |(key, _): (&esker_nostr::PublicKey, _)| Record::Vanished { key: key.to_string() };
            let records: Vec<_> = vanished.iter().filter(is_meant).map(record).collect();
            if !records.is_empty() {
                node.store_action(records).await?;
            }
            Ok(())
        })
    }
}

/// Gives the records of older releases their checksums.
pub(super) async fn seal_old_records(node: &Node) -> Result<(), ServiceError> {
    if node.has_unsealed_records().await {
        reseal(node, Condition::Unsealed, true).await?;
    }
    Ok(())
}

/// Returns the numbers of the records in some condition. If `writes` is set, it also writes them again with a
/// new seal.
async fn reseal(node: &Node, condition: Condition, writes: bool) -> Result<Vec<i64>, ServiceError> {
    // A row of `Table::Events`, which stores the entries of streams (not Nostr events). The columns are the offset, the
    // time, the key (which has the seal), the payload and a job id.
    let row = |entry: &JournalEntry| {
        vec![
            Cell::Integer(entry.offset),
            Cell::Integer(entry.created_at),
            Cell::Text(journal::seal(&entry.json, Some(entry.number))),
            Cell::Bytes(entry.json.clone().into_bytes()),
            Cell::Null,
        ]
    };

    let mut cursor = JournalCursor::default();
    let mut numbers = Vec::new();
    loop {
        let mut page = cursor.next_page(&node.stream).await?.ok_or(RECORDS_LOST)?;
        if page.is_empty() {
            return Ok(numbers);
        }

        page.retain(|entry| entry.condition == condition);
        numbers.extend(page.iter().map(|entry| entry.number));
        // A stream can only be appended to, so the rows are overwritten directly in the database's table.
        if let Some(tables) = engine(&node.coordination)
            .tables()
            .filter(|_| writes && !page.is_empty())
        {
            let rows = page.iter().map(row).collect();
            tables
                .write(Table::Events, SETTINGS_STREAM.to_owned(), rows)
                .await?;
        }
    }
}

/// Reads the readable records of one store in order, for a comparison with another store.
#[derive(Default)]
struct RecordReader {
    cursor: JournalCursor,
    /// The records that were read, but not compared yet.
    ahead: VecDeque<JournalEntry>,
}

impl RecordReader {
    /// Reads until `ahead` has a record. Returns `false` at the end of the stream.
    async fn fill(&mut self, node: &Node) -> Result<bool, ServiceError> {
        while self.ahead.is_empty() {
            let page = self.cursor.next_page(&node.stream).await?.ok_or(RECORDS_LOST)?;
            if page.is_empty() {
                return Ok(false);
            }
            self.ahead
                .extend(page.into_iter().filter(|entry| !entry.json.is_empty()));
        }
        Ok(true)
    }
}

/// Returns the records that a restore has lost: those of the replaced store `previous`, from the first one that
/// `restored` lacks or has differently. Records that cannot be parsed are skipped.
pub(super) async fn later_records(previous: &Node, restored: &Node) -> Result<Vec<Record>, ServiceError> {
    let mut theirs = RecordReader::default();
    let mut own = RecordReader::default();
    let mut later = Vec::new();

    let mut is_common = true;
    while theirs.fill(previous).await?
        && let Some(entry) = theirs.ahead.pop_front()
    {
        is_common = is_common
            && own.fill(restored).await?
            && own.ahead.pop_front().is_some_and(|own| own.json == entry.json);
        if !is_common {
            later.extend(serde_json::from_str::<Record>(&entry.json));
        }
    }
    Ok(later)
}

/// Appends the source's records to the destination, as long as that has no records of its own. The two readers advance
/// together.
#[derive(Default)]
struct SettingsCopier {
    source: RecordReader,
    target: RecordReader,
    last_common_number: i64,
    /// True once the destination has a record that the source lacks.
    has_diverged: bool,
}

impl Copier for SettingsCopier {
    fn check<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            transfer.source.read_changes().await?;
            match transfer.source.settings().stored.unreadable.first() {
                Some(number) => Err(format!(
                    "record {number} of the settings cannot be read; run `esker check` first"
                )
                .into()),
                None => Ok(()),
            }
        })
    }

    fn before_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            while !self.has_diverged && self.source.fill(&transfer.source).await? {
                // If the destination has no further record, the source's next ones are appended. The loop
                // then reads them back and compares them.
                if !self.target.fill(&transfer.target).await? {
                    let ahead = self.source.ahead.iter();
                    let events: Result<Vec<_>, _> = ahead
                        .map(|entry| journal::sealed(&entry.json, Some(entry.number)))
                        .collect();
                    transfer.target.stream.publish_batch(events?).await?;
                    continue;
                }

                let identity = |entry: JournalEntry| (entry.number, entry.id());
                let own = self.source.ahead.pop_front().map(identity);
                self.has_diverged = own != self.target.ahead.pop_front().map(identity);
                match own.filter(|_| !self.has_diverged) {
                    Some((number, _)) => self.last_common_number = number,
                    None => transfer.omit(format!(
                        "some bans and other settings were not copied because a relay has changed the settings in the destination \
                         store; `esker changes` lists them from number {} on. Make them there, or copy to a new store",
                        self.last_common_number + 1
                    )),
                }
            }
            Ok(())
        })
    }

    /// Copies the last records, and then the cases that both stores know.
    fn after_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            self.before_events(transfer).await?;
            if let Some((source, target)) = transfer
                .source
                .store
                .quarantine()
                .zip(transfer.target.store.quarantine())
                && !super::quarantine::copy(source, target, self.last_common_number).await?
            {
                transfer.omit("damaged events in the quarantine were left out; run `esker check`");
            }
            Ok(())
        })
    }
}
