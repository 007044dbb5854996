//! `esker init`: writes a configuration for a purpose (RELAY-70 to 73).
//!
//! The arguments and the user's replies to questions make a [`Recipe`], which yields the file's
//! text. Nothing is written until that text has been checked as a configuration, and the user has
//! agreed to replace an existing file. In this module and its children, `before` is the
//! configuration of the existing file with the flags applied, and `after` is the new one.

mod arguments;
mod file;
mod lost_settings;
mod proxy;
mod purpose;
mod questions;
mod recipe;
mod start_service;
mod steps;

use std::path::Path;

use anyhow::Context as _;
use esker_nostr::text::has_secret_key;
use serde_json::json;

use self::{
    arguments::{collect_recipe, load_before},
    lost_settings::LostSettings,
    proxy::Proxy,
    purpose::Purpose,
    recipe::Recipe,
};
use crate::{
    acme_checks,
    commands::serve::peers,
    config::{Config, Sources},
    exit::{Exit, Usage},
    location,
    output::{self, printable},
    package,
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

/// `sources` has the global options, such as `--config` and `--set`.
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
    let recipe = collect_recipe(args, &before)?;
    // Unless `listen` is chosen, a `ws://` URL on this machine also says where to listen.
    let local = recipe
        .url
        .local_address()
        .filter(|_| !before.origins.listen.is_chosen());
    let listen = local.map_or_else(|| before.listen_address(), Ok)?;
    let anchored_store = folder.and_then(|folder| location::anchored(&before.store, &folder));
    let store = anchored_store.as_deref().unwrap_or(&before.store);
    let text = recipe.to_toml(&before, store, listen);

    if has_secret_key(&text) {
        return Err(Usage("an argument contains a secret key, which you should never share".into()).into());
    }
    let after = Config::of_text(&text, &path);
    after
        .check_together()
        .context("nothing was written, because the new file would not be valid")?;
    acme_checks::print_warnings(&after);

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

    // Sample configurations for a reverse proxy are printed unless the relay serves TLS itself.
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
        printable_path(&path),
        recipe.purpose.summary()
    ))?;
    if let Some(store) = anchored_store {
        output::line(format_args!("The store is {}.", printable(&store)))?;
    }
    if let Some(backup) = backup {
        output::line(format_args!(
            "The previous file is now {}.",
            printable_path(&backup)
        ))?;
    }
    losses.sentences().try_for_each(output::line)?;

    let starts = args.start || can_start && recipe.is_interactive && questions::start()?;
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

fn printable_path(path: &Path) -> String {
    printable(&path.to_string_lossy())
}
