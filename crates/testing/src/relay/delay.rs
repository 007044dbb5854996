//! A connection with latency.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::mpsc,
    time::{Instant, sleep_until},
};

/// Wraps a stream so that its data takes `delay` in each direction.
pub(super) fn delayed(stream: DuplexStream, delay: Duration) -> DuplexStream {
    if delay.is_zero() {
        return stream;
    }

    let (outer, inner) = duplex(4 << 20);
    let (near_reader, near_writer) = split(inner);
    let (far_reader, far_writer) = split(stream);
    tokio::spawn(forward(near_reader, far_writer, delay));
    tokio::spawn(forward(far_reader, near_writer, delay));
    outer
}

async fn forward(mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>, delay: Duration) {
    let (sender, mut under_way) = mpsc::unbounded_channel();
    let read = async move {
        loop {
            let mut bytes = Vec::with_capacity(1 << 16);
            let is_open = from.read_buf(&mut bytes).await.is_ok_and(|length| length > 0);
            if !is_open || sender.send((Instant::now() + delay, bytes)).is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((arrival, bytes)) = under_way.recv().await {
            sleep_until(arrival).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
        drop(to.shutdown().await);
    };
    tokio::join!(read, write);
}
