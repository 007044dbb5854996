//! `esker doctor`: checks a set-up, and names the remedy for each problem (RELAY-74 to 78).
//!
//! A job database gets the checks of `esker-jobs` instead of those for a relay.

mod clock;
mod http;
mod local;
mod machine;
mod outbound_proxy;
mod programs;
mod public;

use std::path::Path;

use esker_coord::Location;
use esker_jobs::commands::doctor::{self as shared, Check, Finding, Status, report};
use esker_relay::internal::{Readership, retention_warnings};

pub(crate) use self::local::health_report;
use crate::{
    acme_checks,
    commands::serve::policies,
    config::Config,
    context::Context,
    exit::Exit,
    free_space::FreeSpace,
    hosts, package,
    store::{self, Access, Purpose, jobs_only::JobDatabase},
    system::process::{Process, READ},
};

/// Arguments of `doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run it on the relay's machine while the relay runs, as root or as the relay's user. It connects to relay.url as a client \
does, to the address in listen, to outbound.proxy, and to PostgreSQL. It changes nothing, and runs no plugin or hook. Run by root without a \
configuration, it reads the package's /etc/esker.toml.

On an app's job database, it checks the queues and schedules instead.

Each check ends as ok, warning, problem or skipped. The exit code is 1 if there is a problem.

Examples:
  sudo esker doctor
  esker doctor --store app.db
  esker doctor --json | jq '.checks[] | select(.status != \"ok\")'")]
pub(crate) struct Doctor {}

pub(crate) async fn run(context: Context) -> anyhow::Result<Exit> {
    let jobs = crate::cli::jobs::context(&context)?;
    if context
        .interrupt
        .race(is_job_database(&context.config, &jobs.location))
        .await
        == Some(true)
    {
        return shared::run(&jobs).await;
    }

    let Some(findings) = context.unless_interrupted(examine(&context.config)).await? else {
        return Ok(Exit::Interrupted);
    };
    report(findings, context.json)
}

/// True for an app's job database. A relay that has never started may have no tables for events either, but its
/// configuration sets a URL or an address.
async fn is_job_database(config: &Config, location: &Location) -> bool {
    config.relay.url.is_none()
        && !config.origins.listen.is_chosen()
        && matches!(JobDatabase::find(config, location).await, Ok(Some(_)))
}

/// Runs all checks of a relay, in the order of the report.
async fn examine(config: &Config) -> anyhow::Result<Vec<Finding>> {
    let listen = config.listen_address()?;
    let store = store::configured(config)?;
    let url = config.parsed_url();

    let (relay, info_document) = local::check(config, listen, url.clone().and_then(Result::ok)).await;
    let process = info_document.as_ref().and_then(|_| Process::listening_on(listen));
    let mut findings = vec![configuration(config, process.as_ref()), relay];

    let (public, clock_skew) = public::check(config, listen, url.clone(), info_document.as_ref()).await;
    findings.extend(public);
    findings.extend(outbound_proxy::check(config).await);

    findings.extend(retention(config));

    findings.push(machine::open_files(config, process.as_ref()));
    findings.push(FreeSpace::of(config, &store).check());
    findings.push(clock::check(clock_skew));
    findings.extend(programs::check(config, process.as_ref()));
    match &store {
        Location::Sqlite { path, .. } => findings.push(machine::store_file(config, path, process.as_ref())),
        Location::Memory => findings.push(
            Check("store")
                .warning("the events are in memory, and are lost when the relay stops")
                .remedy("set `store` to a path, such as /var/lib/esker/esker.db"),
        ),
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            let start = package::start(config.file());
            findings.extend(shared::postgres::check(url, &config.postgres.read_urls, Some(&start)).await);
        }
        #[cfg(not(feature = "postgres"))]
        Location::Postgres(_) => findings.push(
            Check("store")
                .problem("this build has no PostgreSQL support")
                .remedy("rebuild with `--features postgres`"),
        ),
    }

    let is_unusable = |finding: &Finding| finding.check == "store" && finding.status == Status::Problem;
    if !findings.iter().any(is_unusable) {
        findings.extend(kept_limits(config, store).await);
    }

    if info_document.is_some() {
        local::add_report(&mut findings, listen, url.and_then(Result::ok)).await;
    }

    // The warnings about ACME do not matter once the relay has a valid certificate.
    let has_certificate = findings
        .iter()
        .any(|finding| finding.check == "certificate" && !finding.needs_attention());
    if !has_certificate {
        findings.extend(acme_checks::findings(config));
    }

    // Another relay of this process is not checked, but the finding gives the command that does so.
    for (other, _) in hosts::load(config)? {
        let shared = format!(
            "doctor --set listen={} --set proxy.header={}",
            package::quoted(&config.listen),
            package::quoted(&config.proxy.header)
        );
        findings.push(
            Check("other relay")
                .skipped(format!(
                    "{} has its own configuration",
                    other.relay.url.as_deref().unwrap_or_default()
                ))
                .remedy(format!("run `{}`", package::command(other.file(), &shared))),
        );
    }
    Ok(findings)
}

/// Finds the limits of the store under which the relay would refuse to start (RELAY-231). It leaves out a store that
/// is missing or needs an upgrade.
async fn kept_limits(config: &Config, mut location: Location) -> Option<Finding> {
    if let Location::Postgres(url) = &mut location {
        url.push(if url.contains('?') { '&' } else { '?' });
        url.push_str("migrate=false");
    } else if !store::has_current_events(config) {
        return None;
    }

    let store = store::open_engine(config, &location, Purpose::Events, Access::Read)
        .await
        .ok()?;
    let readership = Readership::load(store.events(), None, policies::setup(config), false).await;
    store.close().await;
    let refusal = readership.check_access().err()?;
    Some(
        Check("access")
            .problem("the relay would not start")
            .remedy(refusal.to_string()),
    )
}

/// Warns of the retention rules that are almost certainly mistakes.
fn retention(config: &Config) -> impl Iterator<Item = Finding> {
    let warnings = retention_warnings(&policies::retention(config));
    let finding = |(found, remedy): (String, String)| Check("retention").warning(found).remedy(remedy);
    warnings.into_iter().map(finding)
}

/// Checks that the relay can read its configuration file. An invalid file has already ended the command.
fn configuration(config: &Config, relay: Option<&Process>) -> Finding {
    let is_unreadable = |file: &Path| {
        relay
            .zip(file.metadata().ok())
            .is_some_and(|(relay, file)| !relay.may(READ, &file))
    };

    let check = Check("configuration");
    match config.file() {
        Some(file) if is_unreadable(file) => check
            .warning(format!(
                "the relay's user may not read {}, which it needs to restart",
                file.display()
            ))
            .remedy(format!(
                "run `chmod a+r {}`, and keep passwords in /etc/esker.env",
                package::quoted(&file.to_string_lossy())
            )),
        Some(file) => check.ok(format!("{} is valid", file.display())),
        None => check
            .skipped("no file was read, so the defaults and variables apply")
            .remedy("name the relay's file with `--config FILE`, or write one with `esker init`"),
    }
}
