//! Policies: rules that accept or refuse incoming events, in one ordered list with two stages, and rules for
//! reading.
//!
//! The two stages lie before and after the signature check. A policy either decides at once, or returns a lookup, which
//! the event waits for before the remaining policies are asked.

mod admission;
mod chain;
mod demands;
mod event_limits;
mod plugin;
mod privacy;
mod protected;
mod rate;
mod reading;
mod signers;
mod strangers;
mod vanish_requests;

use std::{borrow::Cow, fmt, sync::Arc};

use esker_db_api::BoxFuture;
use esker_nostr::Event;

pub(crate) use self::{
    admission::in_store as withdraws_stored,
    chain::{Lookup, Policies, PolicyProgress},
    plugin::EventSource,
    rate::Senders,
};
pub use self::{
    demands::{MaxAge, NoWords},
    plugin::Plugin,
    rate::Rate,
    reading::{ReadPolicy, ReadRequest, ReadVerdict},
};
pub use crate::settings::{Demands, List, Lists};
use crate::{client::Client, counters::Refusal, reason::PrefixedReason};

/// A rule that accepts or refuses incoming events.
///
/// The relay runs its policies in order until one refuses the event. The built-in policies run first,
/// followed by those from [`crate::Builder::write_policy`].
pub trait Policy: fmt::Debug + Send + Sync {
    /// Returns the stage at which the policy runs. It must always return the same value.
    fn stage(&self) -> Stage;

    /// Decides whether to accept an event. This runs on a signature verification thread, so it must not
    /// block. A policy that has to look something up returns [`Answer::Pending`].
    fn check(&self, offered: &OfferedEvent<'_>) -> Answer;

    /// Returns `true` if its lookups must wait until the connection's earlier events are stored.
    fn reads_store(&self) -> bool {
        false
    }

    /// Returns `true` for a rate limit from which the messages of signers and wallets are exempt (RELAY-175).
    #[doc(hidden)]
    fn exempts_signers(&self) -> bool {
        false
    }
}

#[deny(clippy::missing_trait_methods)]
impl<P: Policy + ?Sized> Policy for Arc<P> {
    fn stage(&self) -> Stage {
        P::stage(self)
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        P::check(self, offered)
    }

    fn reads_store(&self) -> bool {
        P::reads_store(self)
    }

    fn exempts_signers(&self) -> bool {
        P::exempts_signers(self)
    }
}

/// The two points at which policies run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Before the signature check, which costs far more than a cheap policy. The event may be forged, so use
    /// this stage for rules that need only the connection and the event itself, such as its size, kind, tags
    /// or words.
    BeforeSignature,
    /// After the signature check, for rules about the author's key. Forged and duplicate events never reach
    /// this stage.
    AfterSignature,
}

/// An incoming event for a policy to check.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct OfferedEvent<'a> {
    /// The client that sent the event. `None` for events from other relays (RELAY-29), which are exempt from
    /// requirements on senders.
    pub client: Option<&'a Arc<Client>>,
    /// The event. Its id is the hash of its content.
    pub event: &'a Event,
    /// The length of the event as it was sent, in bytes.
    pub size: usize,
    /// The relay's time, in unix seconds.
    pub now: i64,
}

/// The result of a policy's check.
pub enum Answer {
    /// An immediate decision. It needs neither an allocation nor a task.
    Decided(Verdict),
    /// A lookup that resolves to the decision. It delays only later events from the same connection.
    /// Meanwhile, the event counts against the relay's limits on events that await their `OK` (`pending_events` and
    /// `intake_bytes`), so the lookup needs its own timeout.
    Pending(BoxFuture<'static, Verdict>),
}

/// A policy's decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The event passes on to the next policy.
    Accept,
    /// The event is refused.
    Refuse {
        /// The reason under which the refusal is counted.
        reason: Refusal,
        /// The text of the `OK` sent to the client. It begins with a standard prefix such as `blocked:`. If
        /// it begins with `rate-limited:` and ends like `retry in 1500 ms`, the `OK` also gets that time as a
        /// hint.
        message: Cow<'static, str>,
    },
}

impl Verdict {
    pub(crate) fn refuse(reason: Refusal, message: impl Into<Cow<'static, str>>) -> Self {
        let message = message.into();
        Self::Refuse { reason, message }
    }
}

impl Answer {
    /// Accepts the event immediately.
    pub const ACCEPT: Self = Self::Decided(Verdict::Accept);

    /// Refuses the event immediately.
    pub fn refuse(reason: Refusal, message: impl Into<Cow<'static, str>>) -> Self {
        Self::Decided(Verdict::refuse(reason, message))
    }

    /// Converts the result of a check. A failure is counted under `refusal`.
    pub(crate) fn of(refusal: Refusal, checked: Result<(), PrefixedReason>) -> Self {
        checked.map_or_else(|reason| Self::refuse(refusal, reason), |()| Self::ACCEPT)
    }
}

/// Creates a policy from a function.
pub fn from_fn(stage: Stage, check: impl Fn(&OfferedEvent<'_>) -> Answer + Send + Sync) -> impl Policy {
    FromFn { stage, check }
}

struct FromFn<F> {
    stage: Stage,
    check: F,
}

impl<F> fmt::Debug for FromFn<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::any::type_name::<F>())
    }
}

impl<F: Fn(&OfferedEvent<'_>) -> Answer + Send + Sync> Policy for FromFn<F> {
    fn stage(&self) -> Stage {
        self.stage
    }

    fn check(&self, offered: &OfferedEvent<'_>) -> Answer {
        (self.check)(offered)
    }
}

#[cfg(test)]
mod tests;
