//! `esker bench` in a build without the feature `bench`.

use crate::{
    context::Context,
    exit::{Exit, Usage},
};

/// Arguments of `bench`. All are accepted, so that the error names the cause.
#[derive(Debug, clap::Args)]
pub(crate) struct Bench {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<std::ffi::OsString>,
}

/// Fails.
#[expect(clippy::unused_async, reason = "the signature is the same in every build")]
pub(crate) async fn run(_: Context, _: Bench) -> anyhow::Result<Exit> {
    Err(Usage("this build has no benchmarks: build it with the feature `bench`".into()).into())
}
