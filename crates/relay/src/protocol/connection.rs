//! The task of one connection: it reads, writes and answers queries side by side until one of them ends it.
//!
//! The [`Session`] handles the client's messages, and puts its answers into the outgoing buffer. Closing that buffer
//! sends the waiting frames and then a close frame, while aborting it drops the waiting frames. The close codes are
//! WebSocket's: 1000 normal, 1001 going away, 1008 policy violation, 1009 message too big, and 1013 try again later.

use std::{io, net::IpAddr, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use esker_live::{Account, Closing, Frame, Outbound, OutboundLimits};
use esker_nostr::RelayMessage;
use tokio::time::timeout;

use super::{Phase, Relay, repoll::repoll, session::Session};
use crate::{
    client::Client,
    counters::Counters,
    net::transport::{Incoming, Sink, Source, SourceError},
    reason::PrefixedReason,
};

/// The size limit of one write to the socket. A batch has whole frames, so it may exceed this a little.
const BATCH_BYTES: usize = 128 << 10;

/// The reason for which a connection is closed when all connections together use too much memory.
const OVER_MEMORY: &str = "the relay is low on memory, and this connection was among the largest users";

/// The reason for which a connection from a blocked address is closed.
const BLOCKED: &str = "this IP address is blocked";

/// The reason for which all connections are closed when the store cannot be reached.
const CUT_OFF: &str = "the relay cannot reach its store";

/// Serves a connection until it has ended.
///
/// Reading, writing and answering queries share one task. So the end of one ends the others, and an idle connection
/// costs one small allocation.
pub(crate) async fn serve(
    relay: Arc<Relay>,
    client: Arc<Client>,
    account: &Arc<Account>,
    mut source: impl Source,
    mut sink: impl Sink,
) {
    let limits = OutboundLimits {
        bytes: relay.limits.outbound_bytes,
        frames: relay.limits.outbound_frames,
    };
    let outbound = Outbound::new(limits)
        .counting(Arc::clone(relay.dispatcher.counters()))
        .charged_to(account);

    // The settings may defer the challenge until a request needs a key.
    if !relay.node.settings().defers_challenge() {
        client.send_challenge(&outbound);
    }

    let address = client.address();
    let session = Session::new(Arc::clone(&relay), client, Arc::new(outbound));

    // The connection is open if a close frame was sent, so that the peer may still answer it. `repoll` lets the parts
    // of `exchange` wake each other without a context switch.
    let is_open = tokio::select! {
        is_open = async { repoll(pin!(exchange(&relay, &session, &mut source, &mut sink))).await } => is_open,
        () = relay.reached(Phase::Ended) => false,
        (code, reason) = dismissal(&relay, &session, address) => {
            session.outbound().abort(code, reason);
            matches!(timeout(relay.limits.close_timeout(), sink.close(code, reason)).await, Ok(Ok(())))
        }
        () = account.revoked() => {
            relay.node.counters.over_memory.increment();
            session.outbound().abort(1013, OVER_MEMORY);
            // The close frame is sent only if the socket takes it now: waiting would keep the memory.
            matches!(timeout(Duration::ZERO, sink.close(1013, OVER_MEMORY)).await, Ok(Ok(())))
        }
    };

    drop(session);
    if is_open {
        // A peer that does not answer the close frame in time is disconnected anyway.
        let _ = timeout(relay.limits.close_timeout(), source.discard_rest()).await;
    }
}

/// Waits until the relay may no longer serve this client, and returns the code and the reason of the close frame.
async fn dismissal(relay: &Relay, session: &Session, address: IpAddr) -> (u16, &'static str) {
    tokio::select! {
        () = follow_settings(relay, session, address) => (1008, BLOCKED),
        () = relay.cut_off.notified() => {
            relay.node.counters.cut_off.increment();
            (1013, CUT_OFF)
        }
    }
}

/// Whenever the settings change, ends the requests that the client may no longer make. Returns when the client's
/// address is blocked.
async fn follow_settings(relay: &Relay, session: &Session, address: IpAddr) {
    let mut swaps = relay.node.swaps();
    while !relay.node.settings().stored.blocks(address) {
        // This cannot fail, because the node owns the sender.
        let _ = swaps.changed().await;
        session.review();
    }
}

/// Reads, writes and answers queries. Returns `true` after the close frame, or `false` if the peer is gone.
async fn exchange(relay: &Relay, session: &Session, source: &mut impl Source, sink: &mut impl Sink) -> bool {
    let writing = write(relay, session, sink);
    let mut writing = pin!(writing);
    tokio::select! {
        ended = read(relay, session, source) => match ended {
            ReadEnd::PeerGone => false,
            // The rest of the buffer is still sent, then the close frame.
            ReadEnd::Closing => writing.await,
        },
        is_open = &mut writing => is_open,
        never = session.answer_queries() => match never {},
    }
}

/// The reason for which reading ended.
enum ReadEnd {
    /// The peer is gone.
    PeerGone,
    /// The outgoing buffer was closed. Its writer sends the close frame.
    Closing,
}

/// Passes messages to the session one at a time, so a session that waits slows its client down.
async fn read(relay: &Relay, session: &Session, source: &mut impl Source) -> ReadEnd {
    let outbound = session.outbound();
    let mut draining = pin!(relay.reached(Phase::Draining));
    let mut silent_for = Duration::ZERO;
    loop {
        let next = tokio::select! {
            biased;
            () = &mut draining => {
                session.end();
                session.all_answered().await;
                outbound.close(1001, "the relay is shutting down");
                return ReadEnd::Closing;
            }
            next = timeout(relay.limits.ping_interval(), source.next()) => next,
        };

        let Ok(next) = next else {
            silent_for += relay.limits.ping_interval();
            if silent_for >= relay.limits.idle_timeout() {
                relay.node.counters.idle.increment();
                outbound.abort(1008, "the client was idle for too long");
                return ReadEnd::Closing;
            }
            outbound.push(Frame::Ping(Bytes::new()));
            continue;
        };
        silent_for = Duration::ZERO;

        match next {
            Ok(Incoming::Text(text)) => session.handle(&text).await,
            Ok(Incoming::Binary) => session.refuse_binary().await,
            Ok(Incoming::Ping(payload)) => {
                outbound.push(Frame::Pong(payload));
            }
            Ok(Incoming::Pong) => {}
            Ok(Incoming::Close(code)) => {
                // A client that closes gets nothing more but its own code (RFC 6455, 5.5.1).
                outbound.abort(code.unwrap_or(1000), "");
                return ReadEnd::Closing;
            }
            Err(SourceError::Gone) => return ReadEnd::PeerGone,
            Err(SourceError::Violation { code, reason }) => {
                relay.node.counters.violations.increment();
                if code == 1009 {
                    let max = relay.limits.message_bytes;
                    let notice =
                        PrefixedReason::invalid(format!("message too large: the limit is {max} bytes"));
                    outbound.push(Frame::Text(RelayMessage::Notice(notice.message()).to_json()));
                }
                outbound.close(code, reason);
                return ReadEnd::Closing;
            }
        }
    }
}

/// Counts outgoing messages by their type, which is the first JSON string in a message's text.
fn count_sent(counters: &Counters, batch: &[Frame]) {
    counters.frames_sent.add(batch.len() as u64);
    let mut events = 0;
    for frame in batch {
        match frame {
            Frame::Event { .. } => events += 1,
            Frame::Text(text) => counters.sent.add(text.split('"').nth(1).unwrap_or_default(), 1),
            Frame::Ping(_) | Frame::Pong(_) => {}
        }
    }
    counters.sent.add("EVENT", events);
}

/// Sends frames until the close frame is sent (`true`) or the peer takes no more data (`false`).
async fn write(relay: &Relay, session: &Session, sink: &mut impl Sink) -> bool {
    let outbound = session.outbound();
    let closing = loop {
        let mut batch = Vec::new();
        match outbound.next(&mut batch, BATCH_BYTES).await {
            Ok(()) => {}
            Err(closing) => break closing,
        }
        count_sent(&relay.node.counters, &batch);

        let sending = sink.send(&mut batch, session.may_read_private());
        let mut sending = pin!(sending);
        let sent = tokio::select! {
            sent = &mut sending => sent,
            // An abort drops the later frames, but a close frame can only follow a complete one.
            () = outbound.aborted() => timeout(relay.limits.close_timeout(), sending)
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())),
        };
        if let Err(error) = sent {
            if error.kind() == io::ErrorKind::TimedOut {
                relay.node.counters.stalled.increment();
            }
            outbound.abort(1008, "the client stopped reading for too long");
            return false;
        }
    };

    let Closing { code, reason } = closing;
    matches!(
        timeout(relay.limits.close_timeout(), sink.close(code, &reason)).await,
        Ok(Ok(()))
    )
}
