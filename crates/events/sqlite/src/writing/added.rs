//! The events that the running transaction has added, by id. The index finds them only after the commit.
//!
//! Several writes, each in a savepoint, share one transaction, and so one [`Added`].

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
};

use esker_db_sqlite::{Error, Savepoint};
use esker_events_api::indexes::IndexStates;

use crate::{tag_index::Memtable, view::newest_offset};

/// Maps index keys to the `seq`s of uncommitted events. It has the key of each id, and of each tag through
/// which an event may get an audience. After a savepoint was rolled back, some keys lead to other events or
/// to none.
#[derive(Debug, Default)]
pub(crate) struct Added {
    /// True once the memtable has caught up in this transaction.
    is_begun: Cell<bool>,
    /// Pairs of an index key and a `seq`.
    keys: RefCell<BTreeSet<(i64, i64)>>,
    /// The states of the optional indexes at the beginning of the current write.
    pub(crate) indexes: RefCell<IndexStates>,
    /// True if the store assigns audiences, as of the beginning of the current write.
    pub(crate) has_audiences: Cell<bool>,
}

impl Added {
    /// Returns the events that earlier writes of this transaction have added. Every write that changes events
    /// or the tag index must call this first, so that the memtable catches up before the connection sees
    /// uncommitted events.
    pub(crate) fn of(savepoint: &mut Savepoint<'_>, memtable: &Memtable) -> Result<Rc<Self>, Error> {
        let added = savepoint.shared::<Self>();
        if !added.is_begun.get() {
            let sql = savepoint.connection();
            memtable.catch_up(sql, newest_offset(sql)?)?;
            added.is_begun.set(true);
        }

        added
            .indexes
            .replace(crate::indexes::read(savepoint.connection())?);
        added
            .has_audiences
            .set(crate::audiences::are_assigned(savepoint.connection())?);
        Ok(added)
    }

    pub(crate) fn insert(&self, key: i64, seq: i64) {
        self.keys.borrow_mut().insert((key, seq));
    }

    /// The events that may have this key.
    pub(crate) fn seqs(&self, key: i64) -> Vec<i64> {
        let keys = self.keys.borrow();
        let found = keys.range((key, i64::MIN)..=(key, i64::MAX));
        found.map(|(_, seq)| *seq).collect()
    }
}
