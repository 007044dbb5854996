//! The limits of a relay, each with its unit and default.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::system::machine;

/// The smallest buffer that hyper accepts.
const REQUEST_HEAD_MIN: u64 = 8 << 10;

/// The bounds of the derived memory budget, in bytes.
const MEMORY_MIN: u64 = 64 << 20;
const MEMORY_MAX: u64 = 512 << 20;

/// A relay's limits. Reaching a limit has a defined outcome, and is counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Maximum number of open connections. Further connections are refused with HTTP status 503. Default 20,000.
    pub connections: u32,
    /// Maximum number of open connections from one IP address or one IPv6 /64 network. Further connections are
    /// refused with status 429. Loopback connections are exempt, since they come from a proxy. Behind a trusted
    /// proxy, connections count against the client's address; behind any other proxy on another machine, they all
    /// share the proxy's address. Default 500.
    pub connections_per_ip: u32,
    /// Memory budget for all connections together, in bytes. It covers incomplete messages, filters, and queued
    /// events and responses. When it is exceeded, the connections that use the most memory are closed. 0 means an
    /// eighth of the machine's or container's memory, but at least 64 MiB and at most 512 MiB. Default 0.
    pub memory_bytes: usize,
    /// Maximum size of a client message in bytes, both on the wire and after decompression. A larger message is not
    /// read, and closes the connection with code 1009. Default 1 MiB.
    pub message_bytes: usize,
    /// Maximum size of an event as the client sent it, in bytes. Default 512 KiB.
    pub event_bytes: usize,
    /// Maximum number of tags in an event. Default 10,000.
    pub event_tags: usize,
    /// How far an event's `created_at` may be ahead of the relay's clock, in seconds. Default 900.
    pub created_at_ahead_secs: u32,
    /// Maximum number of open subscriptions per connection. Default 300.
    pub subscriptions: usize,
    /// Maximum number of pending COUNTs per connection. Default 20.
    pub counts: usize,
    /// Maximum number of open reconciliations per connection (NIP-77). Default 300.
    pub reconciliations: usize,
    /// Maximum number of events that a connection's reconciliations cover in total. Each event takes up to 40 bytes of
    /// memory. Only reconciliations with conditions other than `since` and `until` count. Default 1,000,000.
    pub reconciliation_events: usize,
    /// Maximum number of filters in a REQ or COUNT. Default 100.
    pub filters: usize,
    /// Maximum number of values across all filters of a REQ or COUNT. Default 20,000.
    pub filter_values: usize,
    /// Maximum `limit` of a filter in a REQ. Larger values are clamped to it. Default 5,000.
    pub limit_max: u64,
    /// The default `limit` for a REQ filter that does not set its own. A COUNT without a `limit` counts everything.
    /// Default 500.
    pub limit_default: u64,
    /// How many events beyond its `limit` a single-filter REQ may receive. The extra events complete the last
    /// second, so that a client that pages with `until` misses nothing (NIP-67). A `limit` of 1 is never exceeded.
    /// A few clients disconnect from relays that send more than requested; set this to 0 to enforce every `limit`
    /// exactly. Default 500.
    pub limit_extra: u64,
    /// Maximum memory for the filters of a connection's open subscriptions, in bytes. Default 4 MiB.
    pub subscription_bytes: usize,
    /// Maximum number of events awaiting their OK, per connection. At this limit, the relay stops reading from the
    /// connection. Default 1,000.
    pub pending_events: u32,
    /// Maximum total size of the events awaiting their OK across all connections, in bytes. At this limit, the
    /// relay stops reading events. An event counts as at least 1 KiB. Default 64 MiB.
    pub intake_bytes: u32,
    /// Number of threads that verify signatures. 0 means one per core. Default 0.
    pub verify_threads: usize,
    /// How long a query may run before it yields to other queries, in milliseconds. Default 10.
    pub query_slice_ms: u64,
    /// Maximum number of bytes queued for sending to one connection. Default 4 MiB.
    pub outbound_bytes: usize,
    /// Maximum number of frames queued for sending to one connection. Default 20,000.
    pub outbound_frames: usize,
    /// A client is disconnected if it reads less than 32 KiB of its queued data in this many milliseconds. Default
    /// 30,000.
    pub stall_timeout_ms: u64,
    /// How long a client has to finish sending a message once it has started, in milliseconds. Default 60,000.
    pub message_timeout_ms: u64,
    /// Milliseconds of silence after which a client is pinged. Default 50,000.
    pub ping_interval_ms: u64,
    /// Milliseconds of silence after which a client is disconnected. Default 120,000.
    pub idle_timeout_ms: u64,
    /// How long a client has to send the head of an HTTP request, and again to receive the response, in
    /// milliseconds. Default 10,000.
    pub request_timeout_ms: u64,
    /// How long a client has to answer the relay's close frame, in milliseconds. Default 2,000.
    pub close_timeout_ms: u64,
    /// How long connections have to finish when the relay shuts down, in milliseconds. Default 9,000.
    pub drain_timeout_ms: u64,
    /// Maximum size of the head of an HTTP request, in bytes. Must be at least 8 KiB. Default 16 KiB.
    pub request_head_bytes: usize,
    /// Minimum size, in bytes, at which a message is compressed for clients that support compression. Default 256.
    pub deflate_from_bytes: usize,
    /// The interval between sweeps for expired events, in seconds (NIP-40). Default 60.
    pub expiry_sweep_secs: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 20_000,
            connections_per_ip: 500,
            memory_bytes: 0,
            message_bytes: 1 << 20,
            event_bytes: 1 << 19,
            event_tags: 10_000,
            created_at_ahead_secs: 900,
            subscriptions: 300,
            counts: 20,
            reconciliations: 300,
            reconciliation_events: 1_000_000,
            filters: 100,
            filter_values: 20_000,
            subscription_bytes: 4 << 20,
            limit_max: 5_000,
            limit_default: 500,
            limit_extra: 500,
            pending_events: 1_000,
            intake_bytes: 64 << 20,
            verify_threads: 0,
            query_slice_ms: 10,
            outbound_bytes: 4 << 20,
            outbound_frames: 20_000,
            stall_timeout_ms: 30_000,
            message_timeout_ms: 60_000,
            ping_interval_ms: 50_000,
            idle_timeout_ms: 120_000,
            request_timeout_ms: 10_000,
            close_timeout_ms: 2_000,
            drain_timeout_ms: 9_000,
            request_head_bytes: 16 << 10,
            deflate_from_bytes: 256,
            expiry_sweep_secs: 60,
        }
    }
}

impl Limits {
    /// The first limit that is too small for a relay to work, with its smallest valid value.
    pub(crate) fn too_small(&self) -> Option<(&'static str, u64)> {
        [
            ("message_bytes", 1, self.message_bytes as u64),
            ("pending_events", 1, self.pending_events.into()),
            ("intake_bytes", 1, self.intake_bytes.into()),
            ("outbound_bytes", 1, self.outbound_bytes as u64),
            ("outbound_frames", 1, self.outbound_frames as u64),
            ("stall_timeout_ms", 1, self.stall_timeout_ms),
            ("message_timeout_ms", 1, self.message_timeout_ms),
            ("ping_interval_ms", 1, self.ping_interval_ms),
            ("idle_timeout_ms", 1, self.idle_timeout_ms),
            ("request_timeout_ms", 1, self.request_timeout_ms),
            (
                "request_head_bytes",
                REQUEST_HEAD_MIN,
                self.request_head_bytes as u64,
            ),
            ("expiry_sweep_secs", 1, self.expiry_sweep_secs),
        ]
        .into_iter()
        .find_map(|(name, least, value)| (value < least).then_some((name, least)))
    }

    /// The number of threads that check signatures.
    pub(crate) fn verify_threads(&self) -> usize {
        match self.verify_threads {
            0 => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            threads => threads,
        }
    }

    /// The memory that all connections may hold together, in bytes.
    pub(crate) fn memory(&self) -> usize {
        match self.memory_bytes {
            0 => {
                let eighth = machine::memory().map_or(MEMORY_MAX, |memory| memory / 8);
                usize::try_from(eighth.clamp(MEMORY_MIN, MEMORY_MAX)).unwrap_or(usize::MAX)
            }
            bytes => bytes,
        }
    }

    pub(crate) fn message_timeout(&self) -> Duration {
        Duration::from_millis(self.message_timeout_ms)
    }

    pub(crate) fn stall_timeout(&self) -> Duration {
        Duration::from_millis(self.stall_timeout_ms)
    }

    pub(crate) fn ping_interval(&self) -> Duration {
        Duration::from_millis(self.ping_interval_ms)
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms)
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms)
    }

    pub(crate) fn close_timeout(&self) -> Duration {
        Duration::from_millis(self.close_timeout_ms)
    }

    pub(crate) fn drain_timeout(&self) -> Duration {
        Duration::from_millis(self.drain_timeout_ms)
    }
}
