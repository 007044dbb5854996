//! The command line: global options, the commands, and the start of the chosen one.

mod groups;
pub(crate) mod jobs;

use std::path::PathBuf;

use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use esker_jobs::commands::{JobCommand, completions};
use futures_util::future::LocalBoxFuture;

use crate::{
    commands::{
        admin, backup, ban_allow, bench, changes, check, compact, config, copy, count, delete, doctor,
        export, follow, import, import_config, init, invite, prune, query, reindex, restore, role, room,
        rotate, serve, stats, sync, versions,
    },
    config::{Config, KeyFlag, Sources, sections::LogFormat},
    context::Context,
    exit::{self, Exit},
    interrupt::Interrupt,
    logging, package, program, store,
};

/// A Nostr relay, an event store and a job queue, on SQLite or PostgreSQL.
///
/// `esker serve` needs no configuration: it stores events in ./esker.db and listens on 127.0.0.1:7447. The coordination
/// commands work on your app's database, which --store names, and need no relay.
#[derive(Debug, Parser)]
#[command(version, after_help = exit::HELP, after_long_help = exit::HELP)]
pub(crate) struct Cli {
    /// The options of every command.
    #[command(flatten)]
    global: Global,
    /// The chosen command.
    #[command(subcommand)]
    command: Command,
}

/// The options of every command.
#[derive(Debug, Args)]
struct Global {
    /// Configuration file [default: ./esker.toml if it exists; for root, the package's]
    #[arg(long, global = true, help_heading = "Global options", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The store: sqlite:PATH, a path, or postgres://…
    #[arg(long, global = true, help_heading = "Global options", value_name = "URL")]
    store: Option<String>,
    /// Set a configuration key (`esker config` lists them); may be repeated
    #[arg(
        short = 's',
        long = "set",
        global = true,
        help_heading = "Global options",
        value_name = "KEY=VALUE"
    )]
    set: Vec<String>,
    /// Print JSON instead of text
    #[arg(long, global = true, help_heading = "Global options")]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the relay
    Serve(serve::Serve),
    /// Write a configuration for a public, personal, family, inbox or community relay
    Init(init::Init),
    /// Check a relay or a job database, and say how to fix each problem
    Doctor(doctor::Doctor),
    /// Print a sign-in link for the relay's admin console
    Admin(admin::Admin),
    /// Ban authors, events, kinds or addresses, or list the bans
    Ban(ban_allow::Ban),
    /// Allow authors, events, kinds or addresses, and choose who may write and read
    Allow(ban_allow::Allow),
    /// Appoint operators, and manage their roles
    Role(role::RoleArgs),
    /// Create, list and delete invites for new members
    Invite(invite::InviteArgs),
    /// List the rooms (NIP-29 groups), manage them, or move one in from another relay
    Room(room::RoomArgs),
    /// List the changes that operators have made
    Changes(changes::Changes),
    /// Undo a change, and bring back the events that it has hidden
    Undo(changes::Undo),
    /// Delete forever the events that a ban has hidden
    Purge(changes::Purge),
    /// Import events from JSON Lines files
    Import(import::Import),
    /// Export stored events as JSON Lines
    Export(export::Export),
    /// Exchange events with another relay
    Sync(sync::Sync),
    /// Back up the whole store to a new file, even while it is in use
    Backup(backup::BackupArgs),
    /// Replace the store with a backup, and keep later bans and deletions
    Restore(restore::RestoreArgs),
    /// Replace the secret of the console's sessions, or the relay's key
    Rotate(rotate::Rotate),
    /// Verify the store's indexes and counters, and optionally repair them
    Check(check::CheckArgs),
    /// Reclaim the disk space of deleted events, or of removed jobs in a job database
    Compact(compact::Compact),
    /// Copy all events to another store, even while both are in use
    Copy(copy::Copy),
    /// Print the events that match filters, newest first
    Query(query::QueryArgs),
    /// Print each new event, or run a command for it
    Follow(follow::Follow),
    /// Count the events that match filters
    Count(count::Count),
    /// List the old versions of an author's profile and lists
    Versions(versions::Versions),
    /// Delete events by filter or id
    Delete(delete::Delete),
    /// Remove old events according to the retention rules
    Prune(prune::Prune),
    /// Show the number and size of the stored events, or the totals of a job database
    #[command(after_help = "Examples:\n  esker stats\n  esker stats --json | jq '.kinds[0]'")]
    Stats,
    /// Rebuild the search index
    #[command(
        after_help = "The index is updated automatically, so you only need this if it is damaged. Stop the relay first. \
         If a run is interrupted, the next one resumes it."
    )]
    Reindex,
    #[command(flatten)]
    Jobs(JobCommand),
    /// Show the effective configuration, including its passwords, and where each value comes from
    Config(config::ConfigArgs),
    /// Convert a strfry or nostr-rs-relay configuration
    ImportConfig(import_config::ImportConfig),
    /// Benchmark a relay or a coordination store
    Bench(bench::Bench),
    /// Print a completion script for a shell
    Completions(completions::Completions),
}

/// The definition of the command line, with help text that is at most 100 columns wide.
pub(crate) fn definition() -> clap::Command {
    groups::apply(Cli::command(), 100)
}

impl Cli {
    /// Runs the chosen command to its end.
    pub(crate) fn run(matches: &ArgMatches) -> anyhow::Result<Exit> {
        let Self { global, command } = Self::from_arg_matches(matches)?;
        if let Command::Completions(args) = &command {
            return completions::run(args, definition());
        }

        let mut flags = Vec::new();
        flags.extend(global.store.map(|value| KeyFlag {
            flag: "--store".to_owned(),
            key: "store",
            value,
        }));
        if let Command::Serve(args) = &command {
            flags.extend(args.flags());
        }
        let mut sources = Sources {
            file: global.config,
            flags,
            sets: global.set,
            ..Sources::default()
        };

        if matches!(command, Command::Init(_) | Command::Doctor(_)) {
            sources.file = sources.file.or_else(package::configuration);
        }
        // `init` runs without a loaded configuration, as its file may not exist yet. It also runs without the handler for
        // Ctrl-C, which must end it at a question.
        if let Command::Init(args) = &command {
            return init::run(args, sources, global.json);
        }

        // If root runs a command on a machine with Esker's package, use the configuration, variables and store of the
        // package's systemd service. `serve` is exempt, because the service passes its file itself. `bench` and
        // `import-config` do not use the service's store.
        if !matches!(
            command,
            Command::Serve(_) | Command::Bench(_) | Command::ImportConfig(_)
        ) {
            package::join_service(&mut sources)?;
        }

        let config = Config::load(&sources)?;
        let serving = matches!(command, Command::Serve(_));
        logging::start(
            &command.log_levels(&config),
            matches!(config.log.format, LogFormat::Json),
        )?;
        store::warn_of_wrong_folder(&config);

        let running = async {
            let context = Context {
                config,
                sources,
                json: global.json,
                interrupt: Interrupt::listen(serving)?,
            };
            command.run(context, matches).await
        };
        program::block_on(matches, std::pin::pin!(running))
    }
}

impl Command {
    /// Returns the log filter. Commands other than `serve` log only warnings, unless the user has set a level.
    fn log_levels(&self, config: &Config) -> String {
        let is_chosen = matches!(self, Self::Serve(_)) || config.origins.log_level.is_chosen();
        let levels = if is_chosen {
            &config.log.level
        } else {
            logging::DEFAULT_LEVELS
        };
        match self {
            // `restore` reports what is lost itself, so the database's warnings about that are turned off.
            Self::Restore(_) => format!("{levels},esker_db_sqlite::history=off"),
            _ => levels.to_owned(),
        }
    }

    /// Returns the future of the chosen command. It is boxed, because the runtime polls it in several places, and the
    /// compiler would otherwise copy the code of all commands into each.
    fn run(self, context: Context, matches: &ArgMatches) -> LocalBoxFuture<'_, anyhow::Result<Exit>> {
        match self {
            Self::Serve(_) => Box::pin(serve::run(context)),
            Self::Init(_) | Self::Completions(_) => unreachable!("it runs before a configuration is loaded"),
            Self::Doctor(_) => Box::pin(doctor::run(context)),
            Self::Admin(args) => Box::pin(admin::run(context, args)),
            Self::Ban(args) => Box::pin(ban_allow::ban(context, args)),
            Self::Allow(args) => Box::pin(ban_allow::allow(context, args)),
            Self::Role(args) => Box::pin(role::run(context, args)),
            Self::Invite(args) => Box::pin(invite::run(context, args)),
            Self::Room(args) => Box::pin(room::run(context, args)),
            Self::Changes(args) => Box::pin(changes::list(context, args)),
            Self::Undo(args) => Box::pin(changes::undo(context, args)),
            Self::Purge(args) => Box::pin(changes::purge(context, args)),
            Self::Import(args) => Box::pin(import::run(context, args)),
            Self::Export(args) => Box::pin(export::run(context, args)),
            Self::Sync(args) => Box::pin(sync::run(context, args)),
            Self::Backup(args) => Box::pin(backup::run(context, args)),
            Self::Restore(args) => Box::pin(restore::run(context, args)),
            Self::Rotate(args) => Box::pin(rotate::run(context, args)),
            Self::Check(args) => Box::pin(check::run(context, args)),
            Self::Compact(args) => Box::pin(compact::run(context, args)),
            Self::Copy(args) => Box::pin(copy::run(context, args)),
            Self::Query(args) => Box::pin(query::run(context, args)),
            Self::Follow(args) => Box::pin(follow::run(context, args)),
            Self::Count(args) => Box::pin(count::run(context, args)),
            Self::Versions(args) => Box::pin(versions::run(context, args)),
            Self::Delete(args) => Box::pin(delete::run(context, args)),
            Self::Prune(args) => Box::pin(prune::run(context, args)),
            Self::Stats => Box::pin(stats::run(context)),
            Self::Reindex => Box::pin(reindex::run(context)),
            Self::Jobs(command) => {
                Box::pin(async move { command.run(jobs::context(&context)?, matches).await })
            }
            Self::Config(args) => Box::pin(async move { config::run(&context, &args) }),
            Self::ImportConfig(args) => Box::pin(async move { import_config::run(&args, context.json) }),
            Self::Bench(args) => Box::pin(bench::run(context, args)),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::Cli;

    const WIDTH: usize = 80;

    fn check(command: &clap::Command) {
        let name = command.get_name();
        let help = command.clone().term_width(WIDTH).render_help().to_string();
        for line in help.lines() {
            assert!(line.chars().count() <= WIDTH, "{name}: {line}");
        }
        let usage = command.clone().render_usage().to_string();
        if let Some(all) = command
            .get_arguments()
            .find(|arg| ["all", "lines"].contains(&arg.get_id().as_str()))
        {
            assert!(usage.contains(&format!("|{all}>")), "{usage}");
        }
        let epilogue = command.get_after_help().map_or_default(ToString::to_string);
        let is_prose = |line: &&str| !line.is_empty() && !line.starts_with(' ') && !line.ends_with(':');
        let mut lines = epilogue.lines().peekable();
        while let Some(line) = lines.next() {
            // Examples must fit without wrapping. Prose must have no line breaks, as clap wraps it.
            assert!(is_prose(&line) || line.chars().count() <= WIDTH, "{name}: {line}");
            assert!(
                !(is_prose(&line) && lines.peek().is_some_and(is_prose)),
                "{name}: {line}"
            );
        }
        command.get_subcommands().for_each(check);
    }

    #[test]
    fn help_reads_well_on_a_narrow_terminal() {
        let mut command = super::groups::apply(Cli::command(), WIDTH);
        command.build();
        check(&command);
    }
}
