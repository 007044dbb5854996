//! The program `esker`: a Nostr relay on SQLite or PostgreSQL, with tools to manage it.
//!
//! # Code map
//!
//! - `commands/`: a file per command. `import/source.rs` unpacks a file, and `import/splitter.rs` finds its
//!   events. `doctor/public.rs` goes through the proxy.
//! - `config/`: keys, files, and the origin of each value.
//! - `store.rs`: the one function that opens a store.
//! - `backups.rs`: the backups that a running relay makes.
//! - `secrets.rs` keeps secrets out of standard error.
//! - `system/`: everything that depends on the operating system.

/// Prints a line to standard error, as the macro of the standard library does, but without a panic if nobody reads it: work goes
/// on when the terminal or the pipe is gone. Secrets are left out.
macro_rules! eprintln {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        let _ = $crate::secrets::Stderr.write_all((format!($($text)*) + "\n").as_bytes());
    }};
}

mod administration;
mod backups;
mod cli;
mod commands;
mod config;
mod context;
mod coordination;
mod event_lines;
mod exit;
mod filters;
mod free_space;
mod hosts;
mod interrupt;
mod job_options;
mod key_file;
mod location;
mod logging;
#[cfg_attr(not(feature = "media"), path = "no_media.rs")]
mod media;
mod outbound;
mod package;
mod payloads;
mod public_url;
mod quarantine;
mod secrets;
mod service;
mod store;
mod suggestion;
mod system;
mod unknown_name;

use std::process::ExitCode;

use esker_terminal::{lines, output, progress, table};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    system::run_main(run)
}

fn run() -> ExitCode {
    let matches = cli::definition().try_get_matches().unwrap_or_else(|error| {
        // The plain form has no colours, so it is used only if there is something to hide.
        let message = error.render().to_string();
        if error.use_stderr() && secrets::hide(&message) != message {
            eprintln!("{}", message.trim_end());
            std::process::exit(error.exit_code());
        }
        error.exit()
    });
    let ended = cli::Cli::run(&matches);
    store::restore_owners();
    match ended {
        Ok(exit) => exit.into(),
        Err(error) => {
            eprintln!("error: {}", esker_coord::engine::with_sources(error.as_ref()));
            exit::Exit::of(&error).into()
        }
    }
}
