//! Read policies: rules of an embedding program, or of a plugin, for what a client may ask (RELAY-31).

use std::{future::ready, sync::Arc};

use esker_db_api::BoxFuture;
use esker_nostr::{Filter, PublicKey};

use crate::client::Client;

/// A rule that accepts, narrows or refuses the filters of each `REQ`, `COUNT`, `CHANGES` and `NEG-OPEN`.
///
/// Read policies run in order, after the relay's own settings have accepted the request. Private events stay private,
/// whatever filters a policy returns. A function from a [`ReadRequest`] to a [`ReadVerdict`] is a read policy.
pub trait ReadPolicy: Send + Sync {
    /// Decides about a request. The connection's later messages wait for the answer, so a lookup needs its own timeout.
    fn check<'a>(&'a self, request: ReadRequest<'a>) -> BoxFuture<'a, ReadVerdict>;
}

impl<F: Fn(ReadRequest<'_>) -> ReadVerdict + Send + Sync> ReadPolicy for F {
    fn check<'a>(&'a self, request: ReadRequest<'a>) -> BoxFuture<'a, ReadVerdict> {
        Box::pin(ready(self(request)))
    }
}

impl<P: ReadPolicy + ?Sized> ReadPolicy for Arc<P> {
    fn check<'a>(&'a self, request: ReadRequest<'a>) -> BoxFuture<'a, ReadVerdict> {
        P::check(self, request)
    }
}

/// A request for a read policy to check.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ReadRequest<'a> {
    /// The client that asks.
    pub client: &'a Client,
    /// The keys that it has authenticated, without banned ones.
    pub keys: &'a [PublicKey],
    /// Its filters, as the policies before this one have left them.
    pub filters: &'a [Filter],
}

/// A read policy's decision.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadVerdict {
    /// The request passes on to the next policy.
    Accept,
    /// It passes on with these filters instead.
    Narrow(Vec<Filter>),
    /// It is refused with this message, which begins with a standard prefix such as `restricted:`.
    Refuse(String),
}
