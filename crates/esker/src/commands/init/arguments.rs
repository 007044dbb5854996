//! Turns the arguments of `init`, the existing file and the replies to questions into a [`Recipe`].

use std::path::{Path, PathBuf};

use esker_nostr::{PublicKey, text::has_secret_key};

use super::{
    Init, Purpose, questions,
    recipe::{Recipe, is_kept},
};
use crate::{
    config::{Config, KeyFlag, Sources},
    exit::Usage,
    filters,
    output::printable,
    public_url::PublicUrl,
};

/// Loads the existing file, if any, and applies the flags. Environment variables are ignored, as they may hold
/// passwords.
pub(super) fn load_before(
    args: &Init,
    existing: Option<&Path>,
    mut sources: Sources,
) -> Result<Config, Usage> {
    // The new file keeps only some settings of `before` (`is_kept`), so a `--set` of any other would be lost.
    let mut names = sources.sets.iter().filter_map(|set| set.split('=').next());
    if let Some(name) = names.find(|name| !is_kept(name.trim())) {
        return Err(Usage(format!(
            "`init` does not take `--set {}`; add the key to the file afterwards",
            printable(name)
        )));
    }

    let flags = [
        ("--listen", "listen", &args.listen),
        ("--name", "relay.name", &args.name),
        ("--lookup", "personal.lookup_relays", &args.lookup),
    ];
    let given = |(flag, key, value): (&str, _, &Option<String>)| {
        Some(KeyFlag {
            flag: flag.to_owned(),
            key,
            value: value.clone()?,
        })
    };
    sources.flags.extend(flags.into_iter().filter_map(given));

    sources.without_variables = true;
    // The null device stands in for a missing file. With `None`, `Config::load` would read ./esker.toml.
    sources.file = Some(existing.map_or_else(|| PathBuf::from(crate::system::NULL_DEVICE), Path::to_owned));
    Config::load(&sources).map_err(|Usage(problems)| {
        let lines: Vec<_> = problems.lines().map(printable).collect();
        Usage(lines.join("\n"))
    })
}

/// Checks the arguments, and asks for the missing ones.
pub(super) fn collect_recipe(args: &Init, before: &Config) -> anyhow::Result<Recipe> {
    let invalid = |flag: &str, why: String| Usage(format!("{flag}: {}", printable(&why)));
    let url = args.url.as_deref().map(parse_url).transpose();
    let url = url.map_err(|why| invalid("--url", why))?;
    let operator = args.operator.as_deref().map(parse_key).transpose();
    let operator = operator.map_err(|why| invalid("--operator", why))?;
    let members = parse_keys(&args.member.join(",")).map_err(|why| invalid("--member", why))?;

    let purpose = args.purpose.map_or_else(questions::purpose, Ok)?;
    if purpose == Purpose::Public && !members.is_empty() {
        let why = "anyone may write to a public relay, so it has no members";
        return Err(invalid("--member", why.into()).into());
    }

    if purpose != Purpose::Personal && args.lookup.is_some() {
        return Err(invalid(
            "--lookup",
            "only a personal relay fetches its owner's history".into(),
        )
        .into());
    }

    // A missing URL or operator makes the command interactive. Only then are the optional questions
    // asked too.
    let is_interactive = url.is_none() || operator.is_none();
    let mut recipe = Recipe {
        purpose,
        name: before.relay.name.clone(),
        acme: args.acme,
        shares_files_by_link: false,
        is_interactive: is_interactive && questions::has_terminal(),
        url: url.map_or_else(
            || questions::url(before.relay.url.as_deref().unwrap_or_default()),
            Ok,
        )?,
        operator: operator.map_or_else(|| questions::operator(&before.relay.pubkey.text), Ok)?,
        members: match purpose {
            Purpose::Family if is_interactive && members.is_empty() => questions::members()?,
            _ => members,
        },
    };
    if recipe.acme && !recipe.url.allows_acme() {
        return Err(invalid("--acme", "it needs a `wss://` URL with a host name".into()).into());
    }

    if recipe.is_interactive && args.name.is_none() {
        recipe.name = questions::name(&recipe.name)?;
    }
    if recipe.is_interactive
        && !recipe.acme
        && !before.tls.is_on()
        && recipe.url.allows_public_acme()
        && cfg!(feature = "serve-tls")
    {
        recipe.acme = questions::acme(&recipe.url, &before.tls.acme_directory)?;
    }
    // A private relay's uploads are private too, unless the user lets anyone with the link read them (`media.by_link`).
    if questions::has_terminal() && recipe.needs_by_link_choice(before) {
        questions::explain_by_link();
        recipe.shares_files_by_link = recipe.is_interactive && questions::by_link()?;
    }
    Ok(recipe)
}

/// Parses the relay's public URL as a user types it.
pub(super) fn parse_url(text: &str) -> Result<PublicUrl, String> {
    let url = PublicUrl::parse(text).and_then(|url| match url {
        _ if has_secret_key(text) => Err("it contains a secret key, which you should never share"),
        _ if url.path.split('/').nth(1) == Some("admin") => Err("`/admin` is the path of the console"),
        _ if url.host.starts_with("npub1") && !url.host.contains('.') => Err("it is a public key"),
        // A local address without a scheme, such as `localhost:7777`, has no certificate, so it means `ws://`.
        _ if url.is_loopback() && url.port != 443 && !text.contains("://") => Ok(PublicUrl {
            is_encrypted: false,
            ..url
        }),
        url => Ok(url),
    });
    url.map_err(|why| format!("this is not a valid URL for a relay: {why}"))
}

/// Parses a public key, and refuses a secret one without quoting it.
pub(super) fn parse_key(text: &str) -> Result<PublicKey, String> {
    if text.to_ascii_lowercase().contains("nsec1") {
        return Err("this is a secret key, which you should never share; give the public key, npub1…".into());
    }
    filters::public_key(text.trim())
}

/// Parses public keys that are separated by commas or spaces.
pub(super) fn parse_keys(text: &str) -> Result<Vec<PublicKey>, String> {
    let words = text.split(|letter: char| letter == ',' || letter.is_whitespace());
    words.filter(|word| !word.is_empty()).map(parse_key).collect()
}
