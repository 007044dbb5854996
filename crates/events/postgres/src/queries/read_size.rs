//! Adapts how much a round of a query reads to the share of its candidates that match.

use esker_nostr::Filter;

/// The most candidates that a statement finds for a filter, unless they all share a sort key.
const MAX_CANDIDATES: usize = 2048;
/// A later round reads this many extra candidates. Otherwise a few that do not match would cause yet another round.
const SPARE_CANDIDATES: usize = 8;
/// The most bytes of JSON that a round asks for.
const MAX_BYTES: usize = 4 << 20;

/// How much more than the wanted events the next round reads.
pub(super) struct ReadSize {
    /// The candidates to read for each event that is wanted. It grows while few of them match.
    overfetch: usize,
    /// The candidates to read on top of the wanted number: 0 in the first round, and then `SPARE_CANDIDATES`.
    spare: usize,
    /// Multiplies the limits further, without a bound. It grows while so many candidates share one sort key
    /// that a round cannot get past them.
    tie_factor: usize,
}

/// The ways in which a round has read too little.
#[derive(Clone, Copy)]
pub(super) struct RoundFeedback {
    /// It has returned fewer than half of its candidates.
    pub(super) has_few_matches: bool,
    /// It could not get past the candidates with one sort key.
    pub(super) is_stuck: bool,
}

impl ReadSize {
    /// The size of a query's first round.
    pub(super) fn first(filters: &[Filter]) -> Self {
        // A scan by author or tag without kinds is expensive to repeat. It also finds events of private kinds, which a
        // reader sees only as their author or recipient. So such a query starts with twice the candidates.
        let meets_private_kinds = |filter: &Filter| {
            filter.kinds.is_none()
                && filter.reader.is_some()
                && (filter.authors.is_some() || !filter.tags.is_empty())
        };

        Self {
            overfetch: 1 + usize::from(filters.iter().any(meets_private_kinds)),
            spare: 0,
            tie_factor: 1,
        }
    }

    /// Sets the size of the next round.
    pub(super) fn adapt(&mut self, last_round: RoundFeedback) {
        if last_round.has_few_matches {
            self.overfetch = self.overfetch.saturating_mul(4).min(MAX_CANDIDATES);
        }
        self.spare = SPARE_CANDIDATES;
        self.tie_factor = if last_round.is_stuck {
            self.tie_factor.saturating_mul(8)
        } else {
            1
        };
    }

    /// The candidates to read for this many events. The last one only shows whether the result continues.
    pub(super) fn candidates(&self, events: usize) -> usize {
        self.scaled(events.saturating_add(self.spare), MAX_CANDIDATES) + 1
    }

    /// The bytes of JSON to fetch for a result of this many bytes.
    pub(super) fn bytes(&self, wanted: usize) -> usize {
        self.scaled(wanted, MAX_BYTES)
    }

    /// Scales a number of candidates or bytes by `overfetch`, up to `most`, and then by `tie_factor`.
    fn scaled(&self, number: usize, most: usize) -> usize {
        let number = number.saturating_mul(self.overfetch).clamp(1, most);
        number.saturating_mul(self.tie_factor)
    }
}
