//! TLS to the server: `sslmode` and the files of certificates, with libpq's meaning (DB-11).

#[cfg(feature = "tls")]
mod connector;
#[cfg(feature = "tls")]
mod verifier;

#[cfg(feature = "tls")]
pub(crate) use self::connector::{Connector, Maker, cause};
#[cfg(not(feature = "tls"))]
pub(crate) use self::without::{Connector, Maker, cause};
use crate::{Error, conninfo::Conninfo};

/// The use of TLS, and the checks of the server's certificate (`sslmode`). The variants are ordered from the weakest to
/// the strictest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsMode {
    /// No TLS.
    Disable,
    /// TLS only if the server demands it.
    Allow,
    /// TLS if the server has it, with any certificate: protects from eavesdroppers only.
    Prefer,
    /// TLS with any certificate, or no connection. With a file of root certificates, the chain is checked.
    Require,
    /// The certificate must come from a known authority.
    VerifyCa,
    /// The certificate must come from a known authority and name the host.
    VerifyFull,
}

impl TlsMode {
    /// Reads `sslmode`. The default is `prefer`, or `verify-full` with `sslrootcert=system`, which selects the system's
    /// root certificates.
    pub(crate) fn of(info: &Conninfo) -> Result<Self, Error> {
        let modes = [
            ("disable", Self::Disable),
            ("allow", Self::Allow),
            ("prefer", Self::Prefer),
            ("require", Self::Require),
            ("verify-ca", Self::VerifyCa),
            ("verify-full", Self::VerifyFull),
        ];

        match (
            info.choice("sslmode", &modes)?,
            info.get("sslrootcert") == Some("system"),
        ) {
            (None, true) => Ok(Self::VerifyFull),
            (Some(mode), true) if mode < Self::Require => Err(Error::Url(
                "has sslrootcert=system with an sslmode that allows plain text; use sslmode=verify-full"
                    .into(),
            )),
            (mode, _) => Ok(mode.unwrap_or(Self::Prefer)),
        }
    }
}

/// Stand-ins for `connector.rs` in a build without the feature `tls`.
#[cfg(not(feature = "tls"))]
mod without {
    pub(crate) use tokio_postgres::NoTls as Maker;

    use super::{Conninfo, Error, TlsMode};

    /// The connector of a build without TLS.
    #[derive(Debug)]
    pub(crate) struct Connector;

    impl Connector {
        /// Fails if the URL demands TLS, or allows TLS and names certificates for it.
        pub(crate) fn new(mode: TlsMode, info: &Conninfo) -> Result<Self, Error> {
            let names_files = info.get("sslrootcert").or(info.get("sslcert")).is_some();
            if mode >= TlsMode::Require || mode != TlsMode::Disable && names_files {
                return Err(Error::NoTls);
            }
            Ok(Self)
        }

        #[expect(clippy::unused_self, reason = "the build with TLS has the same signature")]
        pub(crate) fn maker(&self) -> Maker {
            Maker
        }
    }

    /// No error of this build comes from TLS.
    pub(crate) fn cause(_: &tokio_postgres::Error) -> Option<String> {
        None
    }
}
