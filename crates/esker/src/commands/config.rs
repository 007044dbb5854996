//! `esker config`: the effective configuration, with the origin of each value.

use crate::{config, context::Context, exit::Exit, hosts, output};

/// Arguments of `config`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  esker config                       all values, as a configuration file
  esker config --json                the same as JSON
  esker config --reference           the description of every key
  ESKER_LISTEN=0.0.0.0:80 esker config --set relay.name=Home")]
pub(crate) struct ConfigArgs {
    /// Print the description of every key instead, as Markdown
    #[arg(long)]
    reference: bool,
}

/// Fails if any file that `serve` would read is invalid, including those of `[[host]]`.
pub(crate) fn run(context: &Context, args: &ConfigArgs) -> anyhow::Result<Exit> {
    hosts::load(&context.config)?;
    if args.reference {
        output::line(config::reference().trim_end())?;
    } else if context.json {
        output::line(format_args!("{:#}", context.config.to_json()))?;
    } else {
        output::line(context.config.to_toml().trim_end())?;
    }
    Ok(Exit::Done)
}
