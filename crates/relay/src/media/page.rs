//! The page of the operators' web console for uploaded files: the usage, the reported files and the latest ones
//! (RELAY-149).
//!
//! A report (NIP-56) names files by their hashes in `x` tags. It is *open* until an operator dismisses it. A file is
//! banned like an event, with its hash as the id. Its *owners* are the keys that have uploaded it. It is *hidden* if it
//! is banned, or if all its owners are.
//!
//! `Console` is one request of a signed-in operator. Among the HTML helpers, `hidden` renders a hidden form field,
//! `decide` a button that changes a setting, and `foreign` a text that a user wrote. `People` renders keys as links.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use axum::{Router, extract::Request, routing::get};
use esker_nostr::{Event, EventFields as _, EventId, Filter, PublicKey};
use hyper::StatusCode;
use maud::{Markup, html};

use super::{
    FileRefusal, Media,
    catalog::{self, File},
    download::is_hidden,
    routes::parse_hash,
};
use crate::{
    http::{
        Site,
        console::{
            forms::{decide, form, hidden, list},
            frame::{Console, Failed, Page},
            reports::{DISMISSED, private_reports},
        },
        html::{ago, bytes, counted, foreign},
        people::People,
        queries::REPORTS,
    },
    kinds::REPORT,
    node::TOGETHER,
    settings::{Subject, Target, Value},
    text::excerpt,
};

/// The most files that are taken from one report.
const FILES_PER_REPORT: usize = 5;

/// The most reported files on the page.
const REPORTED_MAX: usize = 50;

/// The most owners, and the most reports, that are shown for one file.
const LISTED: usize = 5;

/// An open report about a file.
struct Report {
    id: EventId,
    by: PublicKey,
    /// The reason in the report's tag, followed by the start of its content.
    text: String,
}

/// A file, with the open reports about it.
struct FileRow {
    hash: String,
    file: File,
    reports: Vec<Report>,
}

/// The hashes that a report names, each with the reason.
pub(super) fn reported_files(report: &Event) -> Vec<(String, String)> {
    let tags = report.tags().filter(|tag| tag.name() == "x");
    let files = tags.filter_map(|tag| {
        Some((
            parse_hash(tag.value()?)?,
            excerpt(tag.get(2).unwrap_or_default(), 100),
        ))
    });
    files.take(FILES_PER_REPORT).collect()
}

impl Media {
    /// Returns the console's routes for files.
    pub(crate) fn pages(self: &Arc<Self>) -> Router<Arc<Site>> {
        let listing = Arc::clone(self);
        let showing = Arc::clone(self);
        Router::new()
            .route("/admin/files", get(move |console| listing.page(console)))
            .route(
                "/admin/files/{hash}",
                get(move |console, request| showing.show(console, request)),
            )
    }

    /// `GET /admin/files/{hash}`. An operator may see any file, even a hidden one, in order to judge it.
    async fn show(self: Arc<Self>, console: Console, request: Request) -> Page {
        let (request, _) = request.into_parts();
        let hash = request
            .uri
            .path()
            .rsplit('/')
            .next()
            .and_then(parse_hash)
            .unwrap_or_default();
        match catalog::file(&console.site.node, &hash).await? {
            Some(file) => Ok(self
                .send(&request, &hash, &file, "no-store")
                .await
                .unwrap_or_else(FileRefusal::into_response)),
            None => console.problem(StatusCode::NOT_FOUND, "File not found.").await,
        }
    }

    /// `GET /admin/files`.
    async fn page(self: Arc<Self>, console: Console) -> Page {
        let node = &console.site.node;
        let usage = catalog::usage(node).await?;
        let reported = reported(&console).await?;
        let mut latest = Vec::new();
        for hash in usage.latest.iter().rev() {
            let file = catalog::file(node, hash).await?;
            latest.extend(file.map(|file| FileRow {
                hash: hash.clone(),
                file,
                reports: Vec::new(),
            }));
        }

        // A notice about the reports in private rooms that this operator cannot read, if there are any.
        let private = private_reports(&console).await?;
        let no_reports = if private.is_some() {
            "No other reports are open."
        } else {
            "No reports are open."
        };

        let all = || reported.iter().chain(&latest);
        let reporters = all().flat_map(|shown| shown.reports.iter().take(LISTED).map(|report| report.by));
        let people = console
            .queries()
            .people(all().flat_map(FileRow::owners).chain(reporters).collect())
            .await?;

        let items =
            |files: &[FileRow], none| list(files.iter().map(|shown| shown.item(&console, &people)), none);
        let body = html! {
            section.card {
                p { b { (bytes(usage.bytes)) } @if let Some(most) = self.options.total_bytes { " of " (bytes(most)) } " in " (counted(usage.files, "file")) "." }
                p.small {
                    "A file may have " (bytes(self.options.file_bytes))
                    @if let Some(quota) = self.options.author_bytes { ", and each member's files " (bytes(quota)) } "."
                }
            }
            h2 { "Reported" }
            @if let Some(notice) = &private { (notice) }
            div.card { (items(&reported, no_reports)) }
            h2 { "Latest" }
            div.card { (items(&latest, "No files yet.")) }
        };
        console.page("Files", "Files", body).await
    }
}

/// The visible files with open reports. Those with the most reporters come first.
async fn reported(console: &Console) -> Result<Vec<FileRow>, Failed> {
    let mut by_file = BTreeMap::<String, Vec<Report>>::new();
    let note = |report: Event| {
        let id = report.id();
        let by = report.pubkey();
        // A dismissal is stored as a decision to allow the report's event. So a report is open while no operator has
        // decided about it.
        for (hash, reason) in reported_files(&report)
            .into_iter()
            .filter(|_| console.settings.stored.allows(Target::Event(id)).is_none())
        {
            let text = format!("{reason} {}", excerpt(&report.content(), 300));
            by_file.entry(hash).or_default().push(Report { id, by, text });
        }
    };
    // Only the newest `REPORTS` reports are read.
    console
        .queries()
        .each(Filter::default().kinds([REPORT]).limit(REPORTS), note)
        .await?;

    let mut by_file = Vec::from_iter(by_file);
    by_file.sort_by_cached_key(|(_, reports)| {
        Reverse(
            reports
                .iter()
                .map(|report| report.by)
                .collect::<std::collections::HashSet<_>>()
                .len(),
        )
    });

    let mut shown = Vec::new();
    for (hash, reports) in by_file {
        let file = catalog::file(&console.site.node, &hash)
            .await?
            .filter(|file| !is_hidden(&console.settings, &hash, file));
        shown.extend(file.map(|file| FileRow { hash, file, reports }));
        if shown.len() == REPORTED_MAX {
            break;
        }
    }
    Ok(shown)
}

impl FileRow {
    fn owners(&self) -> impl Iterator<Item = PublicKey> {
        self.file
            .owners
            .keys()
            .filter_map(|owner| PublicKey::from_hex(owner))
            .take(LISTED)
    }

    /// Renders the file with its reports, and the buttons that this operator may use. `console.may` with an empty entry
    /// asks whether the operator may ban or allow events in general.
    fn item(&self, console: &Console, people: &People) -> Markup {
        let Self { hash, file, reports } = self;
        let is_hidden = is_hidden(&console.settings, hash, file);
        // A dismissal allows each report's own event. One form can make at most `TOGETHER` changes. `confirmed` skips
        // the page that asks for confirmation.
        let dismissal = html! {
            @for report in reports.iter().take(TOGETHER) { (hidden("entry", &report.id.to_string())) }
            (hidden("reason", DISMISSED)) (hidden("confirmed", "yes"))
            button { "Dismiss" }
        };

        html! {
            div.row {
                span {
                    a href={ "/admin/files/" (hash) } { (excerpt(hash, 12)) } " " (foreign(&file.media_type)) ", " (bytes(file.size)) ", by "
                    @for owner in self.owners() { (people.link(owner)) " " }
                    @if is_hidden { span.badge.warn { "hidden" } }
                }
                span.small { (ago(console.now - file.owners.values().min().copied().unwrap_or_default())) }
            }
            @for report in reports.iter().take(LISTED) { p { (people.link(report.by)) " " (foreign(&report.text)) } }
            @if reports.len() > LISTED { p.small { "and " (counted((reports.len() - LISTED) as u64, "more report")) } }
            div.bar {
                @if !is_hidden && console.may(Subject::Event, "", Value::Denied) { (decide(Subject::Event, hash, "deny", "Remove the file")) }
                @if !reports.is_empty() && console.may(Subject::Event, "", Value::Allowed) { (form(Subject::Event, "allow", &dismissal)) }
            }
        }
    }
}
