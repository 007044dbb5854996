//! `esker import-config`: translates the configuration of another relay.

use std::path::PathBuf;

use anyhow::Context as _;
use serde_json::json;

use crate::{config, exit::Exit, output};

/// Arguments of `import-config`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Reads the configuration of strfry, of its router, or of nostr-rs-relay, and prints the Esker equivalent. Each \
output line names its source. Every difference is listed on standard error. If Esker lacks a way in which the \
old relay restricted writing, the result accepts only allowed authors. For the file of any other relay, only allowed \
authors may write and read.

Examples:
  esker import-config /etc/strfry.conf > esker.toml
  esker import-config router.conf >> esker.toml
  strfry export | esker import -      then move the events")]
pub(crate) struct ImportConfig {
    /// The configuration file of the other relay
    file: PathBuf,
}

pub(crate) fn run(args: &ImportConfig, in_json: bool) -> anyhow::Result<Exit> {
    let path = &args.file;
    let text = esker_support::encoding::read_file(path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let translation = config::translate(&text, path).map_err(anyhow::Error::msg)?;

    if in_json {
        output::line(json!({
            "config": translation.config.chosen_to_json(),
            "differences": translation.differences,
        }))?;
        return Ok(Exit::Done);
    }

    output::line(translation.config.chosen_to_toml().trim())?;
    for difference in translation.differences {
        eprintln!("{}", output::printable(&difference));
    }
    Ok(Exit::Done)
}
