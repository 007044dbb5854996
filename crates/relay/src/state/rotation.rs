//! Replaces the secret of the console's sessions, and the relay's own key (RELAY-108).
//!
//! The key is replaced in two steps. [`adopt_key`] signs the relay's events again, and stores the new key
//! last. [`retire_keys`] then removes the events of the former key. The records of rooms are therefore
//! complete under the stored key at every moment.
//!
//! The relay's lists follow from its state, and are simply built again. Its other events, such as the records of rooms,
//! are the state itself, so each must be signed again.

use std::sync::Arc;

use esker_coord_runtime::{Error, Store};
use esker_events_api::{Pager, Query, Refused};
use esker_nostr::{Event, EventFields as _, Filter, Keys, PublicKey};

use crate::{
    identity::{RELAY_KEY, SESSION_KEY, new_secret, replace_secret, stored_secret},
    kinds,
    node::{Node, SETTINGS_STREAM, journal},
    services::ServiceError,
    settings::{Change, Operator, Record, Subject, Value},
    tags::owned,
};

/// Ends all sessions and sign-in links, on every node. Returns `false` if the store never had any.
pub async fn rotate_sessions(store: &Store) -> Result<bool, Error> {
    if stored_secret(store, SESSION_KEY).await?.is_none() {
        return Ok(false);
    }

    replace_secret(store, SESSION_KEY, new_secret().into()).await?;
    let record = journal::new_events(&[Record::SessionsRotated])?;
    store.stream(SETTINGS_STREAM)?.publish_batch(record).await?;
    Ok(true)
}

/// The kinds of the events that the parts sign, and that must be signed again with a new key.
fn signed_kinds(node: &Node) -> impl Iterator<Item = u16> {
    node.extensions
        .parts
        .iter()
        .flat_map(|part| part.signed_kinds())
        .copied()
}

/// Signs the relay's own events with a new key, and stores that key. `node` still has the former key in memory
/// afterwards, so call [`retire_keys`] on a newly opened node.
pub(crate) async fn adopt_key(node: &Node, secret: Vec<u8>) -> Result<(), ServiceError> {
    let keys = secret.clone().try_into().ok().and_then(Keys::from_secret);
    let keys = keys.ok_or("the new key is not valid")?;

    // Record the present key as a former one first, so that `retire_keys` finds it in `former_keys`.
    let former = node.signer().await?.public_key();
    node.publish([Record::KeyRotated {
        former: former.to_string(),
    }])
    .await?;

    let sign = |event: Event| {
        let tags: Vec<_> = event.tags().map(owned).collect();
        Arc::new(keys.sign(event.kind(), event.created_at(), &tags, &event.content()))
    };
    // The relay may have any number of events, so the pages do not share the time limit of one query.
    let mut pager = Pager::unbudgeted(Query::new([Filter::default()
        .authors([former])
        .kinds(signed_kinds(node))]));
    while let Some(page) = pager.page(&*node.store).await? {
        let events: Vec<_> = page
            .events
            .into_iter()
            .flat_map(Event::from_canonical)
            .map(sign)
            .collect();
        // The announcement tells the hooks that these events are not new.
        node.announce_restoring(&events.iter().map(|event| event.id()).collect::<Vec<_>>())
            .await?;
        Refused::check(&node.store.insert_batch(events).await)?;
    }
    node.finish_restoring().await?;

    Ok(replace_secret(&node.coordination, RELAY_KEY, secret).await?)
}

/// Deletes what the former keys have signed for the relay, bans those keys, and signs the lists again.
pub(crate) async fn retire_keys(node: &Node) -> Result<(), ServiceError> {
    let own = node.signer().await?.public_key();
    node.refresh().await?;
    let settings = node.snapshot();
    // An interrupted rotation may have recorded the present key as a former one.
    let former: Vec<PublicKey> = settings
        .stored
        .former_keys
        .iter()
        .copied()
        .filter(|key| *key != own)
        .collect();

    let kinds = signed_kinds(node).chain((0..=u16::MAX).filter(|kind| kinds::is_list(*kind)));
    node.store
        .delete([Filter::default().authors(former.clone()).kinds(kinds)].into())
        .await?;

    for key in former.iter().filter(|key| !settings.is_banned(key)) {
        let reason = Value::Denied("a former key of this relay".into());
        node.change(
            Operator::Local,
            Change::new(Subject::Author, key.to_string(), Some(reason)),
        )
        .await?;
    }

    // The repair signs the lists with the new key.
    for part in &node.extensions.parts {
        part.check(node, true).await?;
    }
    Ok(())
}
