//! Stands in for `media.rs` in a build without the feature `media`.

use std::future::ready;

use esker_events_api::Check;
use esker_relay::{
    Builder,
    internal::{Administration, Problem},
};

use crate::{config::Config, exit::Usage};

const FEATURE_MISSING: &str = "this build cannot store files; rebuild with `--features media`";

/// Fails if the configuration enables uploads, and otherwise returns the builder unchanged.
pub(crate) fn add(builder: Builder, config: &Config, _main: &Config) -> Result<Builder, Usage> {
    (!config.media.enabled)
        .then_some(builder)
        .ok_or_else(|| Usage(FEATURE_MISSING.into()))
}

/// Reports no uploaded files and no problems.
pub(crate) fn check(
    _: &Config,
    _: &Administration,
    _: Check,
    _: bool,
) -> impl Future<Output = anyhow::Result<(u64, Vec<Problem>)>> + use<> {
    ready(Ok((0, Vec::new())))
}
