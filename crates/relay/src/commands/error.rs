//! The reasons why a command on a relay's state fails.

use std::net::SocketAddr;

use esker_events::TurnError;
use esker_nostr::{EventId, PublicKey, nip19};

use crate::{node::ChangeError, services::ServiceError};

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// Rooms are turned off.
    #[error("this relay hosts no rooms; set `rooms.enabled = true`")]
    RoomsDisabled,
    /// A room with this id exists, and it is deleted or did not move in from the same relay.
    #[error("this relay already has a room `{0}`")]
    RoomExists(String),
    /// A room was deleted while the command adopted it.
    #[error("the room was deleted meanwhile")]
    RoomDeleted,
    /// The key that was named as a room's former relay has not described the room.
    #[error("the store has no metadata of this room that this key has signed")]
    NoSignedMetadata,
    /// The other relay sent no metadata of a group.
    #[error(
        "the relay did not send such a group: it has none, or hides it unless --key-file is a member's key"
    )]
    GroupNotFound,
    /// Each of these keys has signed metadata of the group.
    #[error("several keys describe this group ({}); name the relay's own with --relay-key", npubs(.0))]
    SeveralSigners(Vec<PublicKey>),
    /// The group's lists do not make a valid room.
    #[error("{0}")]
    InvalidGroup(String),
    /// The store failed to store an event of a group.
    #[error("{0}")]
    NotStored(String),
    /// No held reply has this id.
    #[error("{0} is not a held reply; `esker room held` lists the ids")]
    NotHeld(EventId),

    /// The previous store of a restore shares no relay key with the backup.
    #[error("it is new or another relay's, for it has never had the backup's relay key")]
    UnrelatedPreviousStore,
    /// A merge was asked to take the members of a store that shares no relay key with this one.
    #[error("that is the store of another relay, so its members cannot be carried over; nothing was changed")]
    GrantsOfOtherRelay,
    /// The key cannot be replaced while a relay runs at this address.
    #[error(
        "a relay at {0} would go on signing with the old key; stop all its nodes first. After a crash or a \
         restore, wait 15 seconds"
    )]
    RelayRunning(SocketAddr),
    /// A restore cannot be finished while a relay runs.
    #[error(
        "a relay serves this store, and would go on with the rooms and the key that it has read; stop all its nodes first"
    )]
    StoreInUse,
    /// There is no key to replace.
    #[error("the relay has no key yet; it makes one at its first start")]
    NoKey,
    /// The key cannot be replaced while the relay's state has this problem.
    #[error("cannot replace the relay's key: {0}")]
    DamagedState(String),

    /// A change was refused, or could not be stored.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The event store failed.
    #[error(transparent)]
    Events(#[from] esker_events_api::Error),
    /// The coordination store failed.
    #[error(transparent)]
    Coordination(#[from] esker_coord_runtime::Error),
    /// The relay's key or state could not be loaded.
    #[error(transparent)]
    Relay(#[from] crate::error::Error),
    /// A write transaction failed.
    #[error(transparent)]
    Turn(#[from] TurnError),
    /// Background work that the command ran, or a check, repair or restore of the relay's state, failed.
    #[error(transparent)]
    Service(#[from] ServiceError),
}

fn npubs(keys: &[PublicKey]) -> String {
    let npubs: Vec<_> = keys.iter().copied().map(nip19::npub).collect();
    npubs.join(", ")
}
