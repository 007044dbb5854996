//! `esker init`: writes a configuration for a purpose (RELAY-70 to 73).
//!
//! The arguments and the answers to questions make a [`Recipe`], which yields the file's text. Nothing is written until
//! that text has been checked as a configuration, and the user has agreed to replace an existing file. In this module,
//! `before` is the configuration of the existing file with the flags applied, and `after` is the new one.
//!
//! A setting is *chosen* if the user has set it, so that it does not have its default. *The package* is Esker's system
//! package, which has a systemd service and `/etc/esker.toml`. ACME is the protocol with which the relay gets its own
//! TLS certificate, so that it needs no reverse proxy.

mod file;
mod lost_settings;
mod proxy;
mod questions;
mod recipe;
mod start_service;
mod steps;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use esker_nostr::{PublicKey, text::has_secret_key};
use serde_json::json;

use self::{
    lost_settings::LostSettings,
    proxy::Proxy,
    recipe::{Purpose, Recipe, is_kept},
};
use crate::{
    acme_checks,
    commands::serve::peers,
    config::{Config, Sources},
    exit::{Exit, Usage},
    filters, location,
    output::{self, printable},
    package,
    public_url::PublicUrl,
    secrets::without_password,
};

/// Arguments of `init`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
On a terminal, it asks for what the arguments leave out. It writes the file given with --config, or ./esker.toml. Run by \
root, it writes the package's /etc/esker.toml if that exists and ./esker.toml does not. A new file has the \
absolute path of the store, so it works from any folder.

An existing file is replaced only with your consent, and a copy stays beside it. The new file keeps its store, listen, \
[proxy], [tls], [media], and the relay's name and description. `--set tls.acme=false` goes back to a reverse proxy.

The pictures of a family or a community are private, so many clients cannot show them. `--set media.by_link=all` lets \
anyone who has a file's link read it.

Purposes:
  public      anyone reads and writes, within rate limits
  personal    your outbox, inbox and archive; your network replies
  family      only you and the people you name read and write
  inbox       your outbox and inbox; anyone replies
  community   members join by invite, and talk in rooms

Examples:
  sudo esker init
  esker init personal --url wss://relay.example.com --operator npub1…
  sudo esker init community --acme --start
  esker init family --member npub1… --member npub1… --replace")]
pub(crate) struct Init {
    /// The relay's purpose
    purpose: Option<Purpose>,
    /// The relay's public URL, or its host name
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Your public key (npub1…)
    #[arg(long, value_name = "KEY")]
    operator: Option<String>,
    /// The public key of another allowed author; may be repeated
    #[arg(long, value_name = "KEY")]
    member: Vec<String>,
    /// For a personal relay: one of your relays, which is asked for your relay list
    #[arg(long, value_name = "URL")]
    lookup: Option<String>,
    /// The relay's name
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// The address and port to listen on
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<String>,
    /// Serve wss:// without a proxy, with a certificate from Let's Encrypt, and accept its terms
    #[arg(long)]
    acme: bool,
    /// Start the package's service, and print a link to sign in
    #[arg(long)]
    start: bool,
    /// Replace an existing file without asking, and keep a copy of it
    #[arg(long)]
    replace: bool,
}

/// Runs the command. `sources` has the global options, such as `--config` and `--set`.
pub(crate) fn run(args: &Init, mut sources: Sources, in_json: bool) -> anyhow::Result<Exit> {
    let path = sources.file.take().unwrap_or_else(|| "esker.toml".into());
    let exists = file::exists(&path)?;
    // A relative `store` is made absolute with this folder (RELAY-81): the package's folder for the package's file, and
    // otherwise the working folder. `None` leaves an existing file's path as it is, unless the command line names
    // another store.
    let folder = match sources.sets_store() {
        false if exists => None,
        _ if package::is_configuration(&path) => Some(package::FOLDER.into()),
        _ => Some(std::env::current_dir()?),
    };
    let has_service = start_service::is_possible(&path);
    if args.start && !has_service {
        return Err(Usage("--start needs root, systemd, and the package's /etc/esker.toml".into()).into());
    }

    let before = load_before(args, exists.then_some(&*path), sources)?;
    let recipe = recipe(args, &before)?;
    // Unless `listen` is chosen, a `ws://` URL on this machine also says where to listen.
    let local = recipe
        .url
        .local_address()
        .filter(|_| !before.origins.listen.is_chosen());
    let listen = local.map_or_else(|| before.listen_address(), Ok)?;
    // `store` is `Some` only if a relative path of a SQLite file was made absolute.
    let store = folder.and_then(|folder| location::anchored(&before.store, &folder));
    let text = recipe.to_toml(&before, store.as_deref().unwrap_or(&before.store), listen);

    if has_secret_key(&text) {
        return Err(Usage("an argument contains a secret key, which you should never share".into()).into());
    }
    let after = Config::of_text(&text, &path);
    after
        .check_together()
        .context("nothing was written, because the new file would not be valid")?;
    acme_checks::warn(&after);

    // If ACME newly turns on TLS, the relay itself listens on the URL's port, and cannot start while another program
    // has it.
    let needs_port = recipe.acme && !before.tls.is_on() && after.tls.listen.is_none();
    let can_start = has_service && !(needs_port && start_service::is_taken(recipe.url.port));
    if args.start && !can_start {
        return Err(Usage(format!(
            "nothing was written, because another program has port {}; stop it, or leave out --acme and use it as a reverse proxy",
            recipe.url.port
        ))
        .into());
    }

    let has_password = without_password(&after.store) != after.store || !after.media.s3_secret.is_empty();
    if has_password && package::is_configuration(&path) && file::is_public(&path) {
        let why = "nothing was written, because all users can read the service's file; leave out the password, and put \
                   PGPASSWORD or ESKER_MEDIA_S3_SECRET into /etc/esker.env";
        return Err(Usage(why.into()).into());
    }

    let losses = LostSettings::between(&before, &after);
    if exists && !args.replace {
        questions::confirm_replacing(&path, &losses)?;
    }
    let backup = if exists {
        Some(file::replace(&path, &text, has_password)?)
    } else {
        file::create(&path, &text, has_password)?;
        None
    };

    // Print the result, with sample configurations for a reverse proxy unless the relay serves TLS itself.
    let proxy = Proxy::new(&recipe.url, listen, &before.proxy.header).filter(|_| !after.tls.is_on());
    let start = || start_service::start(&path, listen, &recipe.url);
    if in_json {
        output::line(json!({
            "file": path.to_string_lossy(),
            "backup": backup.as_deref().map(Path::to_string_lossy),
            "dropped": losses.dropped,
            "changed": losses.changed,
            "url": recipe.url.to_string(),
            "caddy": proxy.as_ref().map(Proxy::caddy),
            "nginx": proxy.as_ref().map(Proxy::nginx),
            "sign_in": args.start.then(start).transpose()?,
        }))?;
        warn_of_peers(&after);
        return Ok(Exit::Done);
    }

    output::line(format_args!(
        "Wrote {}: {}.",
        shown(&path),
        recipe.purpose.summary()
    ))?;
    if let Some(store) = store {
        output::line(format_args!("The store is {}.", printable(&store)))?;
    }
    if let Some(backup) = backup {
        output::line(format_args!("The previous file is now {}.", shown(&backup)))?;
    }
    losses.sentences().try_for_each(output::line)?;

    // Start the service if `--start` demands it, or if the user of an interactive run agrees.
    let starts = args.start || can_start && recipe.is_asked && questions::start()?;
    let link = starts.then(start).transpose()?;
    let state = steps::SetupState {
        config: &after,
        is_running: link.is_some(),
    };
    output::line(steps::text(&recipe, &path, listen, proxy.as_ref(), state))?;
    if let Some(link) = link {
        output::line(format_args!(
            "\nThe relay is running. This link signs you in to its console, once and within ten minutes;\n`sudo esker admin` prints another:\n\n{link}"
        ))?;
    }
    warn_of_peers(&after);
    Ok(Exit::Done)
}

/// Warns of running relays that serve the same store, and are more open than the new configuration.
fn warn_of_peers(config: &Config) {
    for warning in peers::warnings(config) {
        eprintln!("\nwarning: {warning}");
    }
}

/// Loads the existing file, if any, and applies the flags. Environment variables are ignored, as they may hold
/// passwords.
fn load_before(args: &Init, existing: Option<&Path>, mut sources: Sources) -> Result<Config, Usage> {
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
    let given = |(flag, key, value): (&str, _, &Option<String>)| Some((flag.to_owned(), key, value.clone()?));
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
fn recipe(args: &Init, before: &Config) -> anyhow::Result<Recipe> {
    let invalid = |flag: &str, why: String| Usage(format!("{flag}: {}", printable(&why)));
    let url = args.url.as_deref().map(url).transpose();
    let url = url.map_err(|why| invalid("--url", why))?;
    let operator = args.operator.as_deref().map(key).transpose();
    let operator = operator.map_err(|why| invalid("--operator", why))?;
    let members = keys(&args.member.join(",")).map_err(|why| invalid("--member", why))?;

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

    // A missing URL or operator makes the run interactive. Only then are the optional questions asked too.
    let is_asked = url.is_none() || operator.is_none();
    let mut recipe = Recipe {
        purpose,
        name: before.relay.name.clone(),
        acme: args.acme,
        shares_files_by_link: false,
        is_asked: is_asked && questions::has_terminal(),
        url: url.map_or_else(
            || questions::url(before.relay.url.as_deref().unwrap_or_default()),
            Ok,
        )?,
        operator: operator.map_or_else(|| questions::operator(&before.relay.pubkey.text), Ok)?,
        members: match purpose {
            Purpose::Family if is_asked && members.is_empty() => questions::members()?,
            _ => members,
        },
    };
    // A certificate can be ordered only for a `wss://` URL whose host is a name, and not an IP address.
    if recipe.acme && !recipe.url.can_be_ordered() {
        return Err(invalid("--acme", "it needs a `wss://` URL with a host name".into()).into());
    }

    if recipe.is_asked && args.name.is_none() {
        recipe.name = questions::name(&recipe.name)?;
    }
    // Offer ACME if TLS is still off, and a public certificate authority would accept the URL.
    if recipe.is_asked
        && !recipe.acme
        && !before.tls.is_on()
        && recipe.url.suits_authority()
        && cfg!(feature = "serve-tls")
    {
        recipe.acme = questions::acme(&recipe.url, &before.tls.acme_directory)?;
    }
    // A private relay's uploads are private too, unless the user lets anyone with the link read them (`media.by_link`).
    if questions::has_terminal() && recipe.needs_by_link_choice(before) {
        questions::explain_by_link();
        recipe.shares_files_by_link = recipe.is_asked && questions::by_link()?;
    }
    Ok(recipe)
}

/// Parses the relay's public URL as a user types it.
fn url(text: &str) -> Result<PublicUrl, String> {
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
fn key(text: &str) -> Result<PublicKey, String> {
    if text.to_ascii_lowercase().contains("nsec1") {
        return Err("this is a secret key, which you should never share; give the public key, npub1…".into());
    }
    filters::public_key(text.trim())
}

/// Parses public keys that are separated by commas or spaces.
fn keys(text: &str) -> Result<Vec<PublicKey>, String> {
    let words = text.split(|letter: char| letter == ',' || letter.is_whitespace());
    words.filter(|word| !word.is_empty()).map(key).collect()
}

/// A path without control characters, for messages.
fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}
