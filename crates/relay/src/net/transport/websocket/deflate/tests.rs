//! Both directions of permessage-deflate, with zlib as the other side.

use std::sync::Arc;

use bytes::Bytes;
use esker_live::Frame;
use esker_nostr::Keys;
use esker_testing::{random::Random, thorough::scaled};
use flate2::{Decompress, FlushDecompress};

use super::{Agreement, ClientCompressor, DeflatePool, IDLE_MAX, Sent, TAIL};
use crate::net::transport::websocket::{Violation, shared_bodies::SHARED_BYTES};

fn deflate(pool: &DeflatePool, parts: &[&[u8]]) -> Vec<u8> {
    pool.deflate(&parts.concat(), <[u8]>::to_vec)
}

#[test]
fn relay_12_a_message_in_parts_comes_back_whole() {
    let pool = DeflatePool::default();
    let body: Vec<u8> = (0_u32..40_000)
        .flat_map(|n| (n.wrapping_mul(2_654_435_761)).to_le_bytes())
        .collect();
    for parts in [&[&b""[..]][..], &[b"a"], &[b"[\"EVENT\",\"s\",", &body, b"]"]] {
        let wire = deflate(&pool, parts);
        assert_eq!(pool.inflate(&wire, 1 << 20).unwrap(), parts.concat());
    }
}

#[test]
fn relay_12_the_body_of_a_live_event_is_deflated_once() {
    let pool = DeflatePool::default();
    let event = "{\"content\":\"the same words, the same words\"}".repeat(100);
    let body = Bytes::from(event.clone());
    for subscription in ["a", "another one"] {
        let head = format!("[\"EVENT\",\"{subscription}\",");
        let wire = pool.deflate_shared(head.as_bytes(), &body.clone(), b"]").unwrap();
        assert!(wire.len() < 200, "{}", wire.len());
        assert_eq!(
            pool.inflate(&wire, 1 << 20).unwrap(),
            format!("{head}{event}]").into_bytes()
        );
    }
    let entry = |body: &Bytes| pool.shared.lock().entry(body);
    assert!(Arc::ptr_eq(&entry(&body), &entry(&body)));
    assert_eq!(pool.shared.lock().bodies.len(), 1);
    for _ in 0..200 {
        entry(&Bytes::from(vec![b'x'; 100_000]));
    }
    assert_eq!(pool.shared.lock().bodies.len(), SHARED_BYTES / 100_000);
}

#[test]
fn relay_12_nothing_carries_over_to_a_message_that_stands_alone() {
    let pool = DeflatePool::default();
    let first = deflate(&pool, &[b"the same words, the same words"]);
    assert_eq!(deflate(&pool, &[b"the same words, the same words"]), first);
    assert_eq!(pool.deflaters.lock().idle.len(), 1);
}

#[test]
#[ignore = "slow"]
fn relay_12_a_bomb_ends_at_the_limit() {
    let pool = DeflatePool::default();
    let bomb = deflate(&pool, &[&vec![b' '; 50_000_000]]);
    assert!(bomb.len() < 1_000_000);
    assert!(matches!(pool.inflate(&bomb, 1 << 16), Err(Violation::TooBig)));
    // Exactly the limit is allowed.
    let fits = deflate(&pool, &[&vec![b'a'; 1 << 16]]);
    assert_eq!(pool.inflate(&fits, 1 << 16).unwrap().len(), 1 << 16);
    assert!(matches!(
        pool.inflate(&fits, (1 << 16) - 1),
        Err(Violation::TooBig)
    ));
}

#[test]
fn relay_12_memory_stays_at_the_limit_while_a_message_is_inflated() {
    let pool = DeflatePool::default();
    let wire = deflate(&pool, &[&vec![b'a'; 100_000]]);
    assert!(pool.inflate(&wire, 1 << 20).unwrap().capacity() <= 1 << 18);
    assert!(pool.inflate(&wire, 100_000).unwrap().capacity() <= 100_001);
}

#[test]
fn relay_12_garbage_is_refused_and_its_state_not_kept() {
    let pool = DeflatePool::default();
    for garbage in [
        &b"\xFF\xFF\xFF\xFF"[..],
        b"\x07",
        b"hello, this is no deflate stream at all",
    ] {
        assert!(pool.inflate(garbage, 1 << 16).is_err(), "{garbage:x?}");
    }
    assert_eq!(pool.inflaters.idle.lock().len(), 0);
}

#[test]
fn relay_12_a_final_block_may_end_a_message() {
    let pool = DeflatePool::default();
    // RFC 7692 section 7.2.3.4: "Hello" in a block with BFINAL set, then an empty block.
    let wire = [0xf3, 0x48, 0xcd, 0xc9, 0xc9, 0x07, 0x00, 0x00];
    assert_eq!(pool.inflate(&wire, 100).unwrap(), b"Hello");
}

#[test]
fn relay_12_the_pool_keeps_a_bounded_number_of_states() {
    let pool = DeflatePool::default();
    std::thread::scope(|scope| {
        for _ in 0..IDLE_MAX * 2 {
            scope.spawn(|| deflate(&pool, &[b"x"]));
        }
    });
    assert!(pool.deflaters.lock().idle.len() <= IDLE_MAX);
}

const BROWSER: Agreement = Agreement {
    window_bits: 15,
    keeps_context: true,
};

/// A connection whose client inflates with zlib, and has no more window than it asked for.
struct Client {
    deflating: ClientCompressor,
    zlib: Decompress,
}

impl Client {
    fn new(pool: &Arc<DeflatePool>, agreement: Agreement) -> Self {
        Self {
            deflating: ClientCompressor::new(Arc::clone(pool), agreement),
            zlib: Decompress::new_with_window_bits(false, agreement.window_bits.max(9)),
        }
    }

    /// Returns the bytes on the wire.
    fn get(&mut self, frame: &Frame, is_private: bool) -> usize {
        let mut wire = Vec::new();
        if self
            .deflating
            .deflate(frame, is_private, |deflated| wire = [deflated, &TAIL].concat())
            == Sent::Nothing
        {
            assert_eq!(wire, b"");
            return frame.len();
        }
        // zlib looks back into its output too, so that is short.
        let (mut message, mut piece, start) = (Vec::new(), [0; 64], self.zlib.total_in());
        loop {
            let (taken, given) = (
                usize::try_from(self.zlib.total_in() - start).unwrap(),
                self.zlib.total_out(),
            );
            self.zlib
                .decompress(&wire[taken..], &mut piece, FlushDecompress::Sync)
                .unwrap();
            match usize::try_from(self.zlib.total_out() - given).unwrap() {
                0 => break,
                count => message.extend_from_slice(&piece[..count]),
            }
        }
        assert!(
            message == frame.parts().concat(),
            "{}",
            String::from_utf8_lossy(&message)
        );
        if !self.deflating.agreement.keeps_context {
            self.zlib.reset(false);
        }
        wire.len() - TAIL.len()
    }
}

fn event(author: u64, tags: &[Vec<&str>], content: &str, live: bool) -> Frame {
    Frame::Event {
        head: Frame::head("feed"),
        body: Bytes::copy_from_slice(
            Keys::from_seed(author)
                .sign(1, 1_700_000_000, tags, content)
                .json(),
        ),
        live,
    }
}

/// Text of one script, or of all, in which words and long passages repeat.
fn text(random: &mut Random) -> String {
    let scripts = [
        "abcdefghijklmnopqrstuvwxyz",
        "0123456789abcdef",
        "AZaz09+/",
        "абвгдеж",
        "東京に行く",
        "\0\u{1}\u{7f}\"\\\n🙂",
        "x",
    ];
    let letters: Vec<char> = random
        .pick(&[&scripts[..], &[&scripts.concat()]].concat())
        .chars()
        .collect();
    let (mut text, length) = (
        String::new(),
        random.pick(&[0, 5, 50, 50, 300, 300, 300, 300, 3000, 40_000]),
    );
    while text.len() < length {
        if random.below(8) == 0 {
            let from = text.floor_char_boundary(random.below(text.len() + 1));
            text.extend_from_within(from..text.floor_char_boundary(from + random.below(600)));
        }
        text.extend((0..random.below(9)).map(|_| random.pick(&letters)));
        text.push(' ');
    }
    text
}

#[test]
#[ignore = "slow"]
fn relay_120_zlib_inflates_generated_messages_to_their_input() {
    for seed in 0..scaled(12, 400) {
        let mut random = Random::new(seed);
        let pool = Arc::new(DeflatePool::new(random.pick(&[0, 256]), seed % 2 == 0));
        let mut clients: Vec<_> = (0..random.pick(&[1, 3, 2 * IDLE_MAX]))
            .map(|_| Agreement {
                window_bits: random.pick(&[8, 9, 11, 15, 15]),
                keeps_context: random.below(4) > 0,
            })
            .map(|agreement| Client::new(&pool, agreement))
            .collect();
        let mut frames = Vec::new();
        for round in 0..300 {
            let key = Keys::from_seed(random.below(5) as u64).public().to_string();
            if round < 60 {
                frames.push(match random.below(8) {
                    0 => Frame::Text(text(&mut random)),
                    kind => event(
                        random.below(5) as u64,
                        &[vec!["p", &key]],
                        &text(&mut random),
                        kind == 1,
                    ),
                });
            }
            let (client, frame) = (random.below(clients.len()), &frames[random.below(frames.len())]);
            clients[client].get(frame, round > 200 && client % 2 == 0);
        }
    }
}

#[test]
fn relay_120_no_repeat_reaches_beyond_the_client_s_window() {
    let pool = Arc::new(DeflatePool::default());
    let key = Keys::from_seed(1).public().to_string();
    for window_bits in 8..=15 {
        let mut client = Client::new(
            &pool,
            Agreement {
                window_bits,
                ..BROWSER
            },
        );
        let [within, beyond] = [0, 1].map(|more| {
            let between = ".".repeat((1 << window_bits) - key.len() + more);
            client.get(&Frame::Text(format!("{key}{between}{key}")), false)
        });
        assert!(within + 20 < beyond, "{window_bits}: {within}, {beyond}");
    }
}

#[test]
fn relay_120_a_burst_shares_its_context_until_others_need_it() {
    let pool = Arc::new(DeflatePool::default());
    let (frame, mut client) = (event(1, &[], "good morning", false), Client::new(&pool, BROWSER));
    let alone = client.get(&frame, false);
    assert!(alone < frame.len() * 4 / 5, "{alone}");
    let after = |client: &mut Client, others: usize| {
        for _ in 0..others {
            assert_eq!(Client::new(&pool, BROWSER).get(&frame, false), alone);
        }
        client.get(&frame, false)
    };
    assert!(after(&mut client, IDLE_MAX - 1) < alone - 100);
    assert_eq!(after(&mut client, IDLE_MAX), alone);
    assert_eq!(pool.deflaters.lock().idle.len(), IDLE_MAX);

    client.get(&event(2, &[], "", true), false);
    assert_eq!(
        client.get(&frame, false),
        alone,
        "a live event has moved the window"
    );

    let mut client = Client::new(
        &pool,
        Agreement {
            keeps_context: false,
            ..BROWSER
        },
    );
    assert_eq!([client.get(&frame, false), client.get(&frame, false)], [alone; 2]);
}

#[test]
fn relay_120_only_messages_from_the_limit_on_are_deflated() {
    let mut client = Client::new(&Arc::new(DeflatePool::new(256, false)), BROWSER);
    assert_eq!(client.get(&Frame::Text("a ".repeat(127) + "a"), false), 255);
    assert!(client.get(&Frame::Text("a ".repeat(128)), false) < 100);
}

#[test]
fn relay_121_a_stranger_s_guess_changes_no_size() {
    let partner = Keys::from_seed(7).public().to_string();
    let secret = event(
        7,
        &[vec!["p", &partner], vec!["code", "swordfish 4711"]],
        "the code is swordfish 4711",
        false,
    );
    let unrelated = event(8, &[], "something else", false);
    let guesses = [
        event(2, &[], "the code is swordfish 4711", false),
        event(2, &[vec!["code", "swordfish 4711"]], "", false),
        event(2, &[vec!["p", &partner]], "", false),
        event(
            2,
            &[],
            &format!("\",\"pubkey\":\"{partner}\",\"created_at\":"),
            false,
        ),
    ];
    for is_thorough in [false, true] {
        let pool = Arc::new(DeflatePool::new(0, is_thorough));
        let size = |before: &Frame, frame: &Frame, is_private| {
            let mut client = Client::new(&pool, BROWSER);
            client.get(before, is_private);
            client.get(frame, is_private)
        };
        for guess in &guesses {
            // An event of the same length keeps the distances the same.
            let like = |frame: &Frame| {
                event(
                    8,
                    &[],
                    &"z".repeat(frame.len() - event(8, &[], "", false).len()),
                    false,
                )
            };
            assert_eq!(size(&secret, guess, true), size(&like(&secret), guess, true));
            assert_eq!(size(guess, &secret, true), size(&like(guess), &secret, true));
            assert!(
                size(&secret, guess, false) < size(&unrelated, guess, false),
                "public text is shared"
            );
        }
        let same_author = event(7, &[], "something else", false);
        assert!(size(&secret, &same_author, true) + 20 < size(&secret, &unrelated, true));
    }
}
