//! Starts the package's service with its new configuration, and gets a link to sign in (RELAY-136).

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use esker_relay::internal::Level;
use tokio::time::{Instant, sleep};

use crate::{commands::doctor, output::printable, package, public_url::PublicUrl, system};

/// The time in which the first certificate usually comes.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_mins(1);

/// True if this process can start the relay of a configuration file.
pub(super) fn is_possible(file: &Path) -> bool {
    package::is_configuration(file) && system::is_root() && Path::new("/run/systemd/system").is_dir()
}

/// True if a program listens on this port.
pub(super) fn is_taken(port: u16) -> bool {
    // On Linux, binding `0.0.0.0` also conflicts with a listener on a single address. Other systems need the second
    // attempt to find a listener on `127.0.0.1`.
    [Ipv4Addr::UNSPECIFIED, Ipv4Addr::LOCALHOST]
        .into_iter()
        .any(|address| {
            TcpListener::bind((address, port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        })
}

/// Restarts the service, and returns the sign-in link once the relay runs and has its certificate, if it needs one.
pub(super) fn start(file: &Path, listen: SocketAddr, url: &PublicUrl) -> anyhow::Result<String> {
    eprintln!("Starting the relay…");
    let restarted = Command::new("systemctl")
        .args(["restart", "esker"])
        .stdout(Stdio::null())
        .status();
    ensure!(
        restarted.context("cannot run systemctl")?.success(),
        "the configuration was written, but the relay did not start; `journalctl -u esker` says why"
    );

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(wait_for_certificate(listen, url))?;

    // The link needs the service's store and variables, which `esker admin` finds by itself.
    let mut admin = Command::new(std::env::current_exe()?);
    let link = admin
        .args(["admin", "--config"])
        .arg(file)
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(
        link.status.success(),
        "the relay runs, but there is no link; run `sudo esker admin`"
    );
    Ok(String::from_utf8_lossy(&link.stdout).trim().to_owned())
}

/// Waits until the relay's health report has no complaint about its certificate.
async fn wait_for_certificate(listen: SocketAddr, url: &PublicUrl) -> anyhow::Result<()> {
    let deadline = Instant::now() + CERTIFICATE_TIMEOUT;
    loop {
        let report = doctor::health_report(listen, Some(url.clone())).await;
        let lacking = report
            .into_iter()
            .flatten()
            .find(|finding| finding.check == "certificate" && finding.needs_attention());
        let Some(lacking) = lacking else { return Ok(()) };
        ensure!(
            lacking.status != Level::Problem && Instant::now() < deadline,
            "the relay runs, but its certificate is not ready: {}\n       {}. Then run `sudo esker doctor` and `sudo esker admin`",
            printable(&lacking.found),
            lacking.remedy.unwrap_or_default()
        );
        sleep(Duration::from_millis(500)).await;
    }
}
