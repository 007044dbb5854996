//! The questions of `init`. Without a terminal, a missing value is an error that names its flag.

use std::{
    io::{self, IsTerminal as _, Write as _},
    path::Path,
};

use clap::ValueEnum as _;
use esker_nostr::PublicKey;

use super::{
    LostSettings, Purpose,
    arguments::{parse_key, parse_keys, parse_url},
    printable_path, start_service,
};
use crate::{exit::Usage, output::printable, public_url::PublicUrl, secrets::Stderr};

/// Succeeds if the user agrees to replace the configuration file.
pub(super) fn confirm_replacing(path: &Path, losses: &LostSettings) -> anyhow::Result<()> {
    let mut effect =
        "A new file keeps its `store`, `listen`, `[tls]` and `[media]`, and a copy of the old one stays beside it.".to_owned();
    effect.extend(losses.sentences().map(|sentence| format!(" {sentence}")));
    let path = printable_path(path);
    if !has_terminal() {
        return Err(Usage(format!("{path} exists; pass --replace to replace it. {effect}")).into());
    }

    eprintln!("{path} exists. {effect}");
    if agrees("Replace it? (y/n)", "n")? {
        Ok(())
    } else {
        Err(Usage("nothing was written; choose another file with --config".into()).into())
    }
}

pub(super) fn purpose() -> anyhow::Result<Purpose> {
    let purposes = Purpose::value_variants();
    let names: Vec<_> = purposes.iter().map(|purpose| purpose.name()).collect();
    let names = names.join(", ");
    if !has_terminal() {
        return Err(Usage(format!("the purpose is missing; pass one of {names}")).into());
    }

    eprintln!("What is the relay for?");
    for purpose in purposes {
        eprintln!("  {:11} {}", purpose.name(), purpose.summary());
    }
    ask("Purpose", "", |input| {
        Purpose::from_str(input, true).map_err(|_| format!("type one of {names}"))
    })
}

pub(super) fn url(existing_value: &str) -> anyhow::Result<PublicUrl> {
    let question = "Public URL, such as wss://relay.example.com";
    required(
        question,
        existing_value,
        "--url wss://relay.example.com",
        parse_url,
    )
}

pub(super) fn operator(existing_value: &str) -> anyhow::Result<PublicKey> {
    required(
        "Your public key (npub1…)",
        existing_value,
        "--operator npub1…",
        parse_key,
    )
}

/// Asks for the keys of a family relay's other members. Without a terminal, there are none.
pub(super) fn members() -> anyhow::Result<Vec<PublicKey>> {
    if !has_terminal() {
        return Ok(Vec::new());
    }
    ask(
        "The others' public keys, or Enter to add them later",
        "",
        parse_keys,
    )
}

pub(super) fn name(existing_value: &str) -> anyhow::Result<String> {
    ask("The relay's name", existing_value, |input| Ok(input.to_owned()))
}

/// Asks for consent to the certificate authority's terms. If another program has the port, it is probably the relay's
/// reverse proxy, so the default is no. `directory` is the URL of the authority's ACME server.
pub(super) fn acme(url: &PublicUrl, directory: &str) -> anyhow::Result<bool> {
    let authority = if directory.contains(".letsencrypt.org/") {
        "Let's Encrypt (terms: https://letsencrypt.org/repository/)".to_owned()
    } else {
        printable(directory)
    };
    eprintln!("The relay can serve {url} without a reverse proxy, with a certificate from {authority}.");

    let is_taken = start_service::is_taken(url.port);
    if is_taken {
        eprintln!(
            "Another program has port {} now, and would have to stop.",
            url.port
        );
    }
    agrees(
        "Do that, and accept the authority's terms? (y/n)",
        if is_taken { "n" } else { "y" },
    )
}

pub(super) fn explain_by_link() {
    eprintln!(
        "Uploaded pictures are private by default: a client must sign in to fetch them.\n\
         Flotilla and Amethyst do that. Most others, such as Primal and Damus, show no picture.\n\
         With `by_link = \"all\"` under [media], pictures show in every client, but anyone who gets a file's link can read it."
    );
}

pub(super) fn by_link() -> anyhow::Result<bool> {
    agrees("Let anyone with the link read a file? (y/n)", "n")
}

pub(super) fn start() -> anyhow::Result<bool> {
    agrees("Start the relay with it now? (y/n)", "y")
}

fn agrees(question: &str, default: &str) -> anyhow::Result<bool> {
    ask(question, default, |input| {
        Ok(["y", "yes"].contains(&input.to_lowercase().as_str()))
    })
}

/// Asks for a value that must be given. Without a terminal, it takes `existing_value`, or names `flag` in the error.
fn required<T>(
    question: &str,
    existing_value: &str,
    flag: &str,
    parse: fn(&str) -> Result<T, String>,
) -> anyhow::Result<T> {
    if has_terminal() {
        return ask(question, existing_value, parse);
    }
    parse(existing_value).map_err(|_| Usage(format!("an argument is missing: {flag}")).into())
}

/// Asks until the input is valid. An empty input means `default`.
fn ask<T>(question: &str, default: &str, parse: impl Fn(&str) -> Result<T, String>) -> anyhow::Result<T> {
    let prompt = match default {
        "" => format!("{question}: "),
        _ => format!("{question} [{}]: ", printable(default)),
    };

    loop {
        Stderr.write_all(prompt.as_bytes())?;
        let mut line = String::new();
        if io::stdin().read_line(&mut line)? == 0 {
            eprintln!("");
            return Err(Usage("the input has ended; nothing was written".into()).into());
        }

        let input = match line.trim() {
            "" => default,
            typed => typed,
        };
        match parse(input) {
            Ok(input) => return Ok(input),
            Err(why) => eprintln!("  {}", printable(&why)),
        }
    }
}

pub(super) fn has_terminal() -> bool {
    io::stdin().is_terminal()
}
