//! The yield budget of a connection whose client sends and reads without pause (RELAY-20).

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use esker_live::{Budget, Frame};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{
    ClientCompressor, DeflatePool, WebSocketOptions, WebSocketSink, WebSocketSource, deflate::Agreement,
    split,
};
use crate::net::{
    transport::{Incoming, Sink, Source},
    yield_budget::YIELD_AFTER,
};

fn poll<T>(future: impl Future<Output = T>) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// Both directions of a connection on which `already` has arrived, and its client.
async fn connection(already: Vec<u8>) -> (WebSocketSource, WebSocketSink, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (client, server) = tokio::join!(TcpStream::connect(address), listener.accept());
    let settings = WebSocketOptions {
        message_max: 1 << 20,
        deflate: Some(ClientCompressor::new(
            Arc::default(),
            Agreement {
                window_bits: 15,
                keeps_context: true,
            },
        )),
        stall_timeout: Duration::from_mins(1),
        message_timeout: Duration::from_mins(1),
        account: Budget::new(usize::MAX).open(),
    };
    let (source, sink) = split(
        crate::net::socket::Socket::Left(server.unwrap().0),
        Bytes::from(already),
        settings,
    );
    (source, sink, client.unwrap())
}

/// A frame with an empty mask.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    if let len @ ..126 = payload.len() {
        let len = u8::try_from(len).unwrap();
        return [&[first, 0x80 | len][..], &[0; 4], payload].concat();
    }
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&[first, 0xFF, 0, 0, 0, 0][..], &len, &[0; 4], payload].concat()
}

/// The number of messages in each of the first polls.
async fn polls<const N: usize>(message: Vec<u8>) -> [usize; N] {
    let (mut source, _sink, _client) = connection(message.repeat(200)).await;
    [(); N].map(|()| {
        let mut messages = 0;
        while let Poll::Ready(message) = poll(source.next()) {
            assert!(matches!(message, Ok(Incoming::Text(_) | Incoming::Ping(_))));
            messages += 1;
        }
        messages
    })
}

#[tokio::test]
async fn relay_20_a_connection_yields_after_so_many_messages() {
    for message in [frame(0x81, b"[\"CLOSE\",\"s\"]"), frame(0x89, b"ping")] {
        let polls: [_; 5] = polls(message).await;
        assert!(
            polls.iter().all(|messages| [31, 32].contains(messages)),
            "{polls:?}"
        );
    }
}

#[tokio::test]
async fn relay_20_a_connection_yields_after_so_many_inflated_bytes() {
    let deflated = |len: usize| {
        let space = vec![b' '; len];
        DeflatePool::default().deflate(&space, |deflated| frame(0xC1, deflated))
    };
    let quarters: [_; 5] = polls(deflated(YIELD_AFTER / 4)).await;
    assert!(
        quarters.iter().all(|messages| [3, 4].contains(messages)),
        "{quarters:?}"
    );
    // A message of three budgets is followed by two polls without any.
    assert_eq!(polls(deflated(3 * YIELD_AFTER)).await, [1, 0, 0, 1, 0, 0, 1]);
}

#[tokio::test]
async fn relay_20_a_message_that_does_not_end_yields_too() {
    let (mut source, _sink, mut client) = connection(Vec::new()).await;
    let mut unfinished = frame(0x81, &vec![b' '; 1 << 20]);
    unfinished.pop();
    let sending = tokio::spawn(async move {
        client.write_all(&unfinished).await.unwrap();
        client
    });
    let mut memory = 0;
    while memory < 1 << 20 {
        // The client sends meanwhile.
        tokio::task::yield_now().await;
        assert!(poll(source.next()).is_pending());
        let more = source.decoder.memory() - memory;
        // The memory of an incomplete message doubles.
        assert!(more <= memory.max(2 * YIELD_AFTER), "{more}");
        memory += more;
    }
    sending.await.unwrap();
}

#[tokio::test]
async fn relay_20_what_follows_the_close_is_dropped_over_several_polls() {
    let (mut source, sink, client) = connection(Vec::new()).await;
    let mut client = client.into_std().unwrap();
    client.set_nonblocking(false).unwrap();
    // A thread that sends without end, so that there is always something to read.
    let sending =
        std::thread::spawn(move || while std::io::Write::write_all(&mut client, &[0; 4096]).is_ok() {});
    for _ in 0..10 {
        assert!(poll(source.discard_rest()).is_pending());
    }
    drop((source, sink));
    sending.join().unwrap();
}

#[tokio::test]
async fn relay_20_a_client_that_reads_without_pause_gets_its_frames_over_several_polls() {
    let (source, mut sink, mut client) = connection(Vec::new()).await;
    let reading = tokio::spawn(async move {
        let mut received = vec![0; 1 << 20];
        while client.read(&mut received).await.unwrap() > 0 {}
    });
    let text = "x".repeat(YIELD_AFTER / 4);
    let mut frames = vec![Frame::Text(text); 16];
    let mut polls = 1;
    {
        let mut sending = pin!(sink.send(&mut frames, false));
        while poll(sending.as_mut()).is_pending() {
            polls += 1;
            tokio::task::yield_now().await;
        }
    }
    assert!(polls >= 4, "{polls}");
    drop((source, sink));
    reading.await.unwrap();
}
