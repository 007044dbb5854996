//! Reads a certificate and its private key from files.

use std::{io::ErrorKind, path::PathBuf, sync::Arc};

use tokio::task::spawn_blocking;

use super::{CertificateSource, Identity, health::Diagnosis};

/// The end of the error message for a file that the relay lacks the permission to read.
const ACCESS_REMEDY: &str =
    "; let a group read it, and add the relay to that group (under systemd, with `SupplementaryGroups`)";

impl Identity {
    /// Reads the files again. If they are unusable, the present certificate stays, and each new error is logged
    /// once.
    pub(super) async fn reload_files(self: &Arc<Self>) {
        let identity = Arc::clone(self);
        let failure = spawn_blocking(move || identity.install_from_files().err()).await;
        let failure = failure.unwrap_or_default().map(Diagnosis::new);

        let before = std::mem::replace(&mut *self.failure.lock(), failure.clone());
        if let Some(Diagnosis { error, .. }) = failure.filter(|failure| before.as_ref() != Some(failure)) {
            tracing::error!(
                error,
                "cannot use the certificate's files; keeping the current one"
            );
        }
    }

    /// Does nothing if the certificate comes from an authority.
    pub(super) fn install_from_files(&self) -> Result<(), String> {
        let CertificateSource::Files { certificate, key } = &self.source else {
            return Ok(());
        };
        let read = |path: &PathBuf| {
            std::fs::read(path).map_err(|error| {
                let remedy = if error.kind() == ErrorKind::PermissionDenied {
                    ACCESS_REMEDY
                } else {
                    ""
                };
                format!("cannot read {}: {error}{remedy}", path.display())
            })
        };

        let pem = [read(certificate)?, b"\n".to_vec(), read(key)?].concat();
        self.install(&String::from_utf8_lossy(&pem)).map_err(|why| {
            format!(
                "cannot use {} with {}: {why}",
                certificate.display(),
                key.display()
            )
        })
    }
}
