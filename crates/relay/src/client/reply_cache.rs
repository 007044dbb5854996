//! One connection's cache of the replies of read plugins (RELAY-31).
//!
//! The client chooses the size of its filters, and a reply that narrows them is about as large. To bound memory, the
//! cache keeps only a hash of each request, and is emptied when it is full. The connection counts the cache against the
//! relay's memory budget (RELAY-18).

use std::collections::HashMap;

use sha2::{Digest, Sha256};
use tokio::time::Instant;

const REPLIES_MAX: usize = 100;

/// The most bytes that all cached replies use together. A single larger reply is cached alone.
const BYTES_MAX: usize = 256 << 10;

/// The memory of an entry without its reply's text.
const ENTRY_BYTES: usize = size_of::<(CacheKey, CachedReply)>();

/// Identifies a request to one plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct CacheKey([u8; 32]);

impl CacheKey {
    pub(crate) fn new(plugin_command: &str, request: &str) -> Self {
        // A command cannot contain a zero byte, so the separator is unambiguous.
        let hasher = Sha256::new_with_prefix(plugin_command).chain_update([0]);
        Self(hasher.chain_update(request).finalize().into())
    }
}

#[derive(Debug)]
struct CachedReply {
    line: Box<str>,
    expires_at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct ReplyCache(HashMap<CacheKey, CachedReply>);

impl ReplyCache {
    /// Returns the line with which the plugin replied, unless it has expired.
    pub(crate) fn get(&self, key: CacheKey) -> Option<&str> {
        let reply = self.0.get(&key)?;
        (Instant::now() < reply.expires_at).then_some(&reply.line)
    }

    /// Caches a reply. It first drops the expired replies, and then all others if the new one still does not fit.
    pub(crate) fn insert(&mut self, key: CacheKey, line: &str, expires_at: Instant) {
        let now = Instant::now();
        self.0.retain(|_, reply| now < reply.expires_at);
        if self.0.len() >= REPLIES_MAX || self.bytes() + ENTRY_BYTES + line.len() > BYTES_MAX {
            self.0.clear();
        }

        let line = line.into();
        self.0.insert(key, CachedReply { line, expires_at });
    }

    /// The memory in use.
    pub(crate) fn bytes(&self) -> usize {
        self.0.values().map(|reply| ENTRY_BYTES + reply.line.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, advance};

    use super::{CacheKey, ENTRY_BYTES, ReplyCache};

    const TTL: Duration = Duration::from_mins(1);

    fn key(number: usize) -> CacheKey {
        CacheKey::new("plugin", &number.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn relay_31_the_cache_is_emptied_above_100_replies_or_256_kib() {
        let half = 128 * 1024 - ENTRY_BYTES;
        for (lengths, expected) in [
            (vec![1; 100], 0..100),
            (vec![1; 101], 100..101),
            (vec![half, half], 0..2),
            (vec![half, half + 1], 1..2),
            (vec![1, 4 * half], 1..2),
        ] {
            let mut cache = ReplyCache::default();
            for (number, length) in lengths.iter().enumerate() {
                cache.insert(key(number), &"x".repeat(*length), Instant::now() + TTL);
            }

            let cached = (0..lengths.len()).filter(|number| cache.get(key(*number)).is_some());
            assert_eq!(cached.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn relay_31_an_expired_reply_is_not_used_and_frees_its_memory() {
        let mut cache = ReplyCache::default();
        cache.insert(key(1), "first", Instant::now() + TTL);
        assert_eq!(cache.get(key(1)), Some("first"));

        advance(TTL).await;
        assert_eq!(cache.get(key(1)), None);

        cache.insert(key(2), "second", Instant::now() + TTL);
        assert_eq!(cache.bytes(), ENTRY_BYTES + "second".len());
    }
}
