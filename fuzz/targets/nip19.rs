//! NIP-19 texts are read and written as the crate `bech32` reads and writes them.
#![no_main]

use bech32::{Bech32, Hrp};
use esker_nostr::{
    PublicKey,
    nip19::{self, Entity},
};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(text) = str::from_utf8(bytes)
        && let Some((_, id)) = nip19::decode(text)
        && let Ok((_, data)) = bech32::decode(text)
    {
        assert!(data.windows(32).any(|part| part == id));
    }
    // The fuzzer cannot guess a checksum, so the input is also the data of texts that have one.
    let encoded = |prefix| bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), bytes);
    let (Ok(key), Ok(profile)) = (encoded("npub"), encoded("nprofile")) else {
        return;
    };
    let exact = <[u8; 32]>::try_from(bytes).ok();
    assert_eq!(nip19::decode(&key), exact.map(|key| (Entity::Key, key)));
    assert!(exact.is_none_or(|exact| nip19::npub(PublicKey(exact)) == key));
    match nip19::decode(&profile) {
        Some((_, key)) => assert!(
            bytes
                .windows(34)
                .any(|field| field[..2] == [0, 32] && field[2..] == key)
        ),
        None => assert!(bytes.len() < 34 || !bytes.starts_with(&[0, 32])),
    }
});
