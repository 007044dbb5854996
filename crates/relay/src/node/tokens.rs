//! Tokens that work only once on all nodes together, such as signed requests and sign-in links (RELAY-40).
//!
//! All nodes read the stream of settings in the same order. To use a token, a node appends a record to that stream, and
//! the token's first record wins.

use std::collections::{HashMap, VecDeque};

use esker_coord_runtime::Error;

use super::Node;
use crate::settings::Record;

/// The seconds for which a used token is remembered. That is longer than any token is valid.
const REMEMBERED_SECS: i64 = 24 * 3600;

/// The tokens whose use this node has read from the stream.
#[derive(Default)]
pub(super) struct UsedTokens {
    /// The number of the record of each token's first use.
    first_use: HashMap<String, i64>,
    /// The tokens with the times of their use, in order.
    by_time: VecDeque<(i64, String)>,
}

impl UsedTokens {
    /// Notes a use by the record with this number, and forgets old tokens. Only a token's first use is kept.
    pub(super) fn add(&mut self, token: String, number: i64, at: i64) {
        while let Some((_, old)) = self
            .by_time
            .pop_front_if(|(used_at, _)| *used_at < at - REMEMBERED_SECS)
        {
            self.first_use.remove(&old);
        }

        if *self.first_use.entry(token.clone()).or_insert(number) == number {
            self.by_time.push_back((at, token));
        }
    }
}

impl Node {
    /// True if this node has read that a token was used.
    pub(crate) fn has_used(&self, token: &str) -> bool {
        self.tokens.lock().first_use.contains_key(token)
    }

    /// Marks a token as used. Returns `false` if somebody has used it first.
    pub(crate) async fn use_token(&self, token: String) -> Result<bool, Error> {
        if self.has_used(&token) {
            return Ok(false);
        }

        // `publish` returns after this node has read the stream up to the new record, and passed each use to `add`.
        let number = self.publish([Record::Used { token: token.clone() }]).await?;
        Ok(self.tokens.lock().first_use.get(&token) == Some(&number))
    }
}

#[cfg(test)]
mod tests {
    use super::UsedTokens;

    #[test]
    fn relay_40_a_token_is_remembered_with_its_first_use_for_a_day() {
        let mut tokens = UsedTokens::default();
        for (number, token, at) in [
            (1, "a", 100),
            (2, "b", 101),
            (3, "b", 102),
            (4, "c", 101 + 86_400),
        ] {
            tokens.add(token.into(), number, at);
        }
        let first = ["a", "b", "c"].map(|token| tokens.first_use.get(token).copied());
        assert_eq!((first, tokens.by_time.len()), ([None, Some(2), Some(4)], 2));
    }
}
