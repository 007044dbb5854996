//! The counters of a synchronisation.

use std::collections::BTreeMap;

/// The numbers of events that were transferred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Figures {
    /// Events that the relay sent, and that the store did not have.
    pub received: u64,
    /// Received events that are stored now.
    pub stored: u64,
    /// Received events that are malformed, or whose signature is wrong. An ephemeral event with a wrong signature
    /// counts in `not_stored` instead.
    pub invalid: u64,
    /// Received events that the store does not keep, by its reason.
    pub not_stored: BTreeMap<String, u64>,
    /// Events that the relay named but did not send.
    pub unavailable: u64,
    /// Events that the relay accepted.
    pub sent: u64,
    /// Events that the relay refused, by the prefix of its reason, such as `blocked`. A continuous synchronisation
    /// counts an event again in each pass that retries it.
    pub refused: BTreeMap<String, u64>,
}

impl Figures {
    /// The number of events that were received or sent.
    pub fn transferred(&self) -> u64 {
        self.received + self.sent
    }
}
