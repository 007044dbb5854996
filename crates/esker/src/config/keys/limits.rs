//! The keys of `[limits]`. Their fields and defaults are those of `esker_relay::Limits`, so they need no `section!`.

use super::{Key, U32, integer};

const DAY_MS: i64 = 86_400_000;

/// The keys, each with its name, its inclusive range of accepted values, and its help for the reference.
#[expect(clippy::too_many_lines, reason = "a table")]
pub(super) fn keys() -> Vec<Key> {
    let defaults = serde_json::json!(esker_relay::Limits::default());
    let limit = |name: &'static str, range, doc| {
        let default = defaults[name.trim_start_matches("limits.")].as_i64();
        integer(name, default.expect("`Limits` has this field"), range, doc)
    };

    vec![
        limit(
            "limits.connections",
            (1, 1_000_000),
            "Maximum number of open connections. Additional connections get HTTP status 503.",
        ),
        limit(
            "limits.connections_per_ip",
            (1, 1_000_000),
            "Maximum number of open connections from one IP address or IPv6 /64 network. Additional \
             connections get HTTP status 429. Connections from this machine are exempt, because they are \
             assumed to come from a proxy. With `proxy.trusted`, the limit applies to the client behind the \
             proxy.",
        ),
        limit(
            "limits.memory_bytes",
            (0, 1 << 40),
            "Memory budget for all connections together, in bytes. It covers incomplete messages, filters, \
             and queued events and replies. Above it, the relay closes the connections that use the most. 0 \
             means one eighth of the machine's or container's memory, but at least 64 MiB and at most 512 \
             MiB.",
        ),
        limit(
            "limits.message_bytes",
            (1 << 10, 1 << 28),
            "Maximum size of a client message, both compressed and uncompressed, in bytes. A larger message \
             closes the connection.",
        ),
        limit(
            "limits.event_bytes",
            (1 << 9, 1 << 28),
            "Maximum size of an event's JSON as the client sends it, in bytes.",
        ),
        limit(
            "limits.event_tags",
            (0, 1_000_000),
            "Maximum number of tags in an event.",
        ),
        limit(
            "limits.created_at_ahead_secs",
            (0, U32),
            "How far in the future an event's `created_at` may be, in seconds.",
        ),
        limit(
            "limits.subscriptions",
            (1, 1_000_000),
            "Maximum number of open subscriptions per connection.",
        ),
        limit(
            "limits.counts",
            (1, 100_000),
            "Maximum number of unanswered COUNTs per connection.",
        ),
        limit(
            "limits.reconciliations",
            (0, 100_000),
            "Maximum number of open reconciliations (NIP-77) per connection.",
        ),
        limit(
            "limits.reconciliation_events",
            (0, 1_000_000_000),
            "Maximum number of events that a connection's reconciliations cover in total, each with up to 40 \
             bytes of memory. Only filters with conditions other than `since` and `until` count.",
        ),
        limit(
            "limits.filters",
            (1, 100_000),
            "Maximum number of filters in a REQ or COUNT.",
        ),
        limit(
            "limits.filter_values",
            (1, 10_000_000),
            "Maximum total number of values in the filters of a REQ or COUNT.",
        ),
        limit(
            "limits.subscription_bytes",
            (1 << 10, 1 << 30),
            "Maximum memory for the filters of all open subscriptions of a connection, in bytes.",
        ),
        limit(
            "limits.limit_max",
            (1, 10_000_000),
            "Maximum `limit` of a filter in a REQ. Larger values are capped.",
        ),
        limit(
            "limits.limit_default",
            (1, 10_000_000),
            "Default `limit` for a REQ filter that has none. It does not apply to COUNT.",
        ),
        limit(
            "limits.limit_extra",
            (0, 10_000_000),
            "Maximum number of extra events sent beyond the `limit` of a single-filter REQ. They complete \
             the last second, so that clients that paginate with `until` miss nothing (NIP-67). A `limit` of \
             1 is never exceeded. 0 enforces every `limit` exactly, for clients that disconnect when a relay \
             sends more.",
        ),
        limit(
            "limits.pending_events",
            (1, 1_000_000),
            "Maximum number of unanswered events per connection. At the limit, the relay stops reading from \
             the connection until it has answered some.",
        ),
        limit(
            "limits.intake_bytes",
            (1 << 20, U32),
            "Maximum total size of unanswered events across all connections, in bytes. At the limit, the \
             relay stops reading events until it has answered some. Each event counts as at least 1 KiB.",
        ),
        limit(
            "limits.verify_threads",
            (0, 256),
            "Number of threads that verify signatures. 0 means one per core.",
        ),
        limit(
            "limits.query_slice_ms",
            (1, 10_000),
            "How long a query runs before it yields to others, in milliseconds.",
        ),
        limit(
            "limits.outbound_bytes",
            (1 << 16, 1 << 30),
            "Maximum size of the outgoing data queued for one client, in bytes.",
        ),
        limit(
            "limits.outbound_frames",
            (1, 10_000_000),
            "Maximum number of outgoing frames queued for one client.",
        ),
        limit(
            "limits.stall_timeout_ms",
            (100, DAY_MS),
            "A client is disconnected if it receives less than 32 KiB of its queued data within this time, \
             in milliseconds.",
        ),
        limit(
            "limits.message_timeout_ms",
            (100, DAY_MS),
            "Time limit for a client to finish sending a message, in milliseconds.",
        ),
        limit(
            "limits.ping_interval_ms",
            (100, DAY_MS),
            "Time without data from a client before the relay pings it, in milliseconds.",
        ),
        limit(
            "limits.idle_timeout_ms",
            (100, DAY_MS),
            "Time without data from a client before the relay disconnects it, in milliseconds.",
        ),
        limit(
            "limits.request_timeout_ms",
            (100, DAY_MS),
            "Time limit for a client to send its HTTP request headers, and separately to receive the \
             response, in milliseconds.",
        ),
        limit(
            "limits.close_timeout_ms",
            (1, DAY_MS),
            "Time limit for a client to answer the relay's Close frame, in milliseconds.",
        ),
        limit(
            "limits.drain_timeout_ms",
            (1, DAY_MS),
            "Time limit for all connections to close at shutdown, in milliseconds.",
        ),
        limit(
            "limits.request_head_bytes",
            (8 << 10, 1 << 20),
            "Maximum size of an HTTP request line and headers, in bytes.",
        ),
        limit(
            "limits.deflate_from_bytes",
            (0, 1 << 30),
            "Minimum size of a message to compress, in bytes, for clients that support compression.",
        ),
        limit(
            "limits.expiry_sweep_secs",
            (1, 86_400),
            "Interval between sweeps that remove expired events, in seconds (NIP-40).",
        ),
    ]
}
