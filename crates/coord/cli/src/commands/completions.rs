//! `esker completions`: a script with which a shell completes commands and flags (RELAY-84).

use clap_complete::Shell;

use crate::{exit::Exit, output};

/// Arguments of `completions`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The Debian package installs the scripts for bash, zsh and fish.

Examples:
  source <(esker completions bash)       in ~/.bashrc
  source <(esker completions zsh)        in ~/.zshrc, after compinit
  esker completions fish > ~/.config/fish/completions/esker.fish")]
pub struct Completions {
    /// The shell
    shell: Shell,
}

/// Runs the command.
pub fn run(args: &Completions, mut program: clap::Command) -> anyhow::Result<Exit> {
    let name = program.get_name().to_owned();

    // The generator gets a buffer, because it would panic on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, name, &mut script);
    output::line(String::from_utf8(script)?.trim_end())?;
    Ok(Exit::Done)
}
