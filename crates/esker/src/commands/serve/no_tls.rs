//! Stands in for `tls.rs` in a build without the feature `serve-tls`.

use std::future::ready;

use esker_relay::{Builder, Server};

use crate::{config::Config, exit::Usage};

/// The TLS of a process that cannot serve any. `open` fails if a relay's configuration asks for TLS, and the other
/// methods do nothing.
pub(super) struct Tls;

#[expect(
    clippy::unused_self,
    clippy::unnecessary_wraps,
    reason = "the signatures are those of `tls.rs`"
)]
impl Tls {
    pub(super) fn open(
        main: &Config,
        others: &[&Config],
    ) -> impl Future<Output = anyhow::Result<Self>> + use<> {
        let is_wanted = main.tls.is_on() || others.iter().any(|other| other.tls.is_on());
        let refusal =
            || Usage("this build cannot serve TLS; rebuild with `--features serve-tls`".into()).into();
        ready((!is_wanted).then_some(Self).ok_or_else(refusal))
    }

    pub(super) fn add(&self, builder: Builder, _config: &Config) -> Builder {
        builder
    }

    pub(super) fn serve(self, _server: &mut Server) -> anyhow::Result<Self> {
        Ok(self)
    }
}
