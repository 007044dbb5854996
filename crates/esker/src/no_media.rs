//! Stands in for `media.rs` in a build without the feature `media`, which lets users upload files to the relay.
//!
//! The functions have the same signatures as those in `media.rs`, so they ignore some of their arguments.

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

/// Stands in for the check of the uploaded files. Returns a count of 0 files, and no problems.
pub(crate) fn check(
    _: &Config,
    _: &Administration,
    _: Check,
    _: bool,
) -> impl Future<Output = anyhow::Result<(u64, Vec<Problem>)>> + use<> {
    ready(Ok((0, Vec::new())))
}
