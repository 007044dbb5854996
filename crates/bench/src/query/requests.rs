//! Sends one timed request of each type, and adds up the answers.

use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use crate::{
    client::{Reply, Socket},
    measure::Latencies,
    shapes::{Request, Shape},
};

/// The results of one connection, or of all.
#[derive(Default)]
pub(super) struct QueryTotals {
    pub(super) latencies: Latencies,
    pub(super) queries: u64,
    pub(super) events: u64,
    pub(super) uncompressed_bytes: u64,
}

/// A Negentropy message with a wrong fingerprint of all events. The relay answers with the fingerprints of subranges.
const WRONG_FINGERPRINT: &str = "6100000100000000000000000000000000000000";

impl QueryTotals {
    pub(super) fn merge(&mut self, other: Self) {
        self.latencies.extend(other.latencies);
        self.queries += other.queries;
        self.events += other.events;
        self.uncompressed_bytes += other.uncompressed_bytes;
    }

    /// Sends a filter in the shape's type of request, awaits the answer, and adds it to the totals.
    pub(super) async fn ask(
        &mut self,
        socket: &mut Socket,
        shape: &Shape,
        filter: &str,
    ) -> anyhow::Result<()> {
        match shape.request {
            Request::Events => self.query(socket, filter).await,
            Request::Count => self.count(socket, filter).await,
            Request::Reconciliation => self.reconcile(socket, filter).await,
            Request::Changes => self.changes(socket, filter).await,
        }
    }

    /// Sends a COUNT, and adds its answer to the number of events.
    async fn count(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        socket
            .send(&[b"[\"COUNT\",\"q\",", filter.as_bytes(), b"]"])
            .await?;
        let answer = socket.answer("answer to a COUNT").await?;
        self.latencies.push(began.elapsed());
        let count = serde_json::from_slice::<Value>(answer)
            .ok()
            .and_then(|answer| answer[2]["count"].as_u64());
        self.events +=
            count.with_context(|| format!("the relay answered with {}", String::from_utf8_lossy(answer)))?;
        self.queries += 1;
        Ok(())
    }

    /// Begins a reconciliation and awaits the first answer.
    async fn reconcile(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        let message = format!("[\"NEG-OPEN\",\"q\",{filter},\"{WRONG_FINGERPRINT}\"]");
        socket.send(&[message.as_bytes()]).await?;
        let answer = socket.answer("NEG-MSG").await?;
        ensure!(
            answer.starts_with(b"[\"NEG-MSG\""),
            "the relay answered a NEG-OPEN with {}",
            String::from_utf8_lossy(answer)
        );
        self.uncompressed_bytes += answer.len() as u64;
        self.latencies.push(began.elapsed());
        self.queries += 1;
        socket.queue(&[b"[\"NEG-CLOSE\",\"q\"]"]);
        Ok(())
    }

    /// Sends a `CHANGES`, which reads the relay's change log, and awaits its `EOSE`. The filter must match no event.
    async fn changes(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        socket
            .send(&[b"[\"CHANGES\",\"q\",", filter.as_bytes(), b"]"])
            .await?;
        let answer = socket.answer("EOSE").await?;
        ensure!(
            answer.starts_with(b"[\"CHANGES\",\"q\",\"EOSE\""),
            "the relay answered a CHANGES with {}",
            String::from_utf8_lossy(answer)
        );
        self.latencies.push(began.elapsed());
        self.queries += 1;
        Ok(())
    }

    /// Sends a REQ and reads up to its EOSE. The CLOSE is sent with the next REQ.
    async fn query(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        socket
            .send(&[b"[\"REQ\",\"q\",", filter.as_bytes(), b"]"])
            .await?;
        loop {
            let message = socket.answer("EOSE").await?;
            self.uncompressed_bytes += message.len() as u64;
            match Reply::of(message) {
                Reply::Event => self.events += 1,
                Reply::Eose => break,
                _ => bail!(
                    "the relay answered a REQ with {}",
                    String::from_utf8_lossy(message)
                ),
            }
        }
        self.latencies.push(began.elapsed());
        self.queries += 1;
        socket.queue(&[b"[\"CLOSE\",\"q\"]"]);
        Ok(())
    }
}
