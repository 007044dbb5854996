//! Policies: rules that accept or refuse incoming events. They form one ordered list with two stages.

mod demands;
mod event_limits;
mod lists;
mod plugin;
mod protected;
mod vanishing;

use std::{
    borrow::Cow,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use esker_db_api::BoxFuture;
use esker_nostr::Event;

pub(crate) use self::plugin::{Reading, Source};
pub use self::{
    demands::{Demands, MaxAge, NoWords, Rate},
    lists::{List, Lists},
    plugin::Plugin,
};
use self::{lists::Listed, protected::ProtectedEvents, vanishing::HonourableVanishRequests};
use crate::{Client, Limits, administration::Administration, counters::Refusal};

/// A rule that accepts or refuses incoming events.
///
/// The relay runs its policies in order until one refuses the event. The built-in policies run first, followed by
/// those in [`crate::Config::policies`].
pub trait Policy: fmt::Debug + Send + Sync {
    /// Returns the stage at which the policy runs. It must always return the same value.
    fn stage(&self) -> Stage;

    /// Decides whether to accept an event. This runs on a signature verification thread, so it must not block. A
    /// policy that has to look something up returns [`Answer::Pending`].
    fn check(&self, offered: &OfferedEvent<'_>) -> Answer;
}

/// The two points at which policies run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Before the signature check, which costs far more than a cheap policy. The event may be forged, so use this
    /// stage for rules that need only the connection and the event itself, such as its size, kind, tags or words.
    BeforeSignature,
    /// After the signature check, for rules about the author's key. Forged and duplicate events never reach this
    /// stage.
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

/// A policy's answer.
pub enum Answer {
    /// An immediate decision. It needs neither an allocation nor a task.
    Decided(Verdict),
    /// A lookup that resolves to the decision. It delays only later events from the same connection. Meanwhile, the
    /// event counts against `pending_events` and `intake_bytes`, so the lookup needs its own timeout.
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
        /// The text of the `OK` sent to the client. It begins with a standard prefix such as `blocked:`.
        message: Cow<'static, str>,
    },
}

impl Answer {
    /// Accepts the event immediately.
    pub const ACCEPT: Self = Self::Decided(Verdict::Accept);

    /// Refuses the event immediately.
    pub fn refuse(reason: Refusal, message: impl Into<Cow<'static, str>>) -> Self {
        Self::Decided(Verdict::Refuse {
            reason,
            message: message.into(),
        })
    }
}

/// The policies of a relay, by stage.
pub(crate) struct Policies {
    before_signature: Vec<Arc<dyn Policy>>,
    after_signature: Vec<Arc<dyn Policy>>,
}

/// The state of an event after all policies of a stage, or after those up to a lookup.
pub(crate) enum Progress {
    Decided(Verdict),
    Pending(Lookup),
}

/// A lookup, and the policies that are asked after it.
pub(crate) struct Lookup {
    verdict: BoxFuture<'static, Verdict>,
    stage: Stage,
    next: usize,
}

impl Lookup {
    /// The stage of the policy that waits for it.
    pub(crate) fn stage(&self) -> Stage {
        self.stage
    }
}

impl Policies {
    /// The relay's own policies, then the added ones.
    pub(crate) fn new(
        limits: &Limits,
        url_is_known: bool,
        demands: &Demands,
        administration: &Arc<Administration>,
        added: Vec<Arc<dyn Policy>>,
    ) -> Self {
        let of_nips: [Arc<dyn Policy>; 2] = [
            Arc::new(ProtectedEvents),
            Arc::new(HonourableVanishRequests { url_is_known }),
        ];
        let listed = |stage| -> Arc<dyn Policy> {
            Arc::new(Listed {
                stage,
                administration: Arc::clone(administration),
            })
        };
        let rate: Arc<dyn Policy> = Arc::new(Rate::per_author(
            demands.events_per_minute,
            administration.groups(),
        ));
        let (before_signature, after_signature) = event_limits::policies(limits, administration.groups())
            .into_iter()
            .chain(of_nips)
            .chain(demands.policies())
            .chain([Stage::BeforeSignature, Stage::AfterSignature].map(listed))
            .chain([rate])
            .chain(added)
            .partition(|policy| policy.stage() == Stage::BeforeSignature);
        Self {
            before_signature,
            after_signature,
        }
    }

    /// Asks the policies of a stage, up to the first refusal or lookup.
    pub(crate) fn check(&self, stage: Stage, offered: &OfferedEvent<'_>) -> Progress {
        self.check_from(stage, 0, offered)
    }

    /// Asks the policies of both stages about an event whose signature is valid.
    pub(crate) async fn decide(&self, offered: OfferedEvent<'_>) -> Verdict {
        for stage in [Stage::BeforeSignature, Stage::AfterSignature] {
            let verdict = match self.check(stage, &offered) {
                Progress::Decided(verdict) => verdict,
                Progress::Pending(lookup) => self.finish(lookup, offered).await,
            };
            if verdict != Verdict::Accept {
                return verdict;
            }
        }
        Verdict::Accept
    }

    /// Waits for a lookup, then asks the rest of its stage.
    pub(crate) async fn finish(&self, mut lookup: Lookup, offered: OfferedEvent<'_>) -> Verdict {
        loop {
            let verdict = lookup.verdict.await;
            if verdict != Verdict::Accept {
                return verdict;
            }
            match self.check_from(lookup.stage, lookup.next, &offered) {
                Progress::Decided(verdict) => return verdict,
                Progress::Pending(next) => lookup = next,
            }
        }
    }

    fn check_from(&self, stage: Stage, first: usize, offered: &OfferedEvent<'_>) -> Progress {
        let policies = match stage {
            Stage::BeforeSignature => &self.before_signature,
            Stage::AfterSignature => &self.after_signature,
        };
        for (index, policy) in policies.iter().enumerate().skip(first) {
            // A panic must not reach the thread, which has events of other clients in hand.
            let answer = catch_unwind(AssertUnwindSafe(|| policy.check(offered))).unwrap_or_else(|_| {
                tracing::error!(?policy, "a policy panicked");
                Answer::refuse(
                    Refusal::Policy,
                    "error: the relay could not check this event against its policies",
                )
            });
            match answer {
                Answer::Decided(Verdict::Accept) => {}
                Answer::Decided(refused) => return Progress::Decided(refused),
                Answer::Pending(verdict) => {
                    return Progress::Pending(Lookup {
                        verdict,
                        stage,
                        next: index + 1,
                    });
                }
            }
        }
        Progress::Decided(Verdict::Accept)
    }
}

#[cfg(test)]
mod tests;
