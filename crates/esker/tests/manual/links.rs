//! Checks the relative links of all Markdown files, and the book's table of contents.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::root;

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// The Markdown files below a folder, except in build output, installed packages and symbolic links.
fn pages(folder: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let kind = entry.file_type().unwrap();
        if kind.is_dir() && !name.starts_with('.') && name != "target" && name != "node_modules" {
            found.extend(pages(&entry.path()));
        } else if kind.is_file() && is_page(&entry.path()) {
            found.insert(entry.path());
        }
    }
    found
}

/// The text of a page without its code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page)
        .unwrap()
        .split("```")
        .step_by(2)
        .collect()
}

/// The targets of a page's links and images, except URLs.
fn links(page: &Path) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    let targets = text
        .split("](")
        .skip(1)
        .map(|rest| rest.split_once(')').unwrap().0);
    targets
        .filter(|target| !target.contains(':'))
        .map(str::to_owned)
        .collect()
}

/// The anchors that GitHub and mdBook give to a page's headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).lines().filter(|line| line.starts_with('#')) {
        let mut slug = heading
            .trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-");
        slug.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

fn broken_links(page: &Path) -> Vec<String> {
    let is_broken = |link: &String| {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if path.is_empty() {
            page.to_owned()
        } else {
            page.with_file_name(path)
        };
        !target.exists() || (!anchor.is_empty() && is_page(&target) && !anchors(&target).contains(anchor))
    };
    links(page).into_iter().filter(is_broken).collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let pages = pages(root());
    assert!(pages.contains(&root().join("README.md")));
    let results = pages.iter().map(|page| (page, broken_links(page)));
    let broken: Vec<_> = results.filter(|(_, links)| !links.is_empty()).collect();
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn the_summary_lists_every_page_of_the_manual() {
    let docs = root().join("docs");
    let summary = docs.join("SUMMARY.md");
    let mut unlisted = pages(&docs);
    unlisted.remove(&summary);
    // These are for Esker's developers, and so not part of the book.
    for folder in ["contracts", "internals"] {
        unlisted.retain(|page| !page.starts_with(docs.join(folder)));
    }
    for link in links(&summary) {
        assert!(
            unlisted.remove(&docs.join(&link)),
            "{link} is listed twice, or is not a page of the book"
        );
    }
    assert!(unlisted.is_empty(), "add these to docs/SUMMARY.md: {unlisted:#?}");
}

#[test]
fn missing_files_and_headings_count_as_broken_links() {
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("page.md");
    let text = "# It's `here`\n## Twice\n## Twice\n```sh\n# comment [a](code.md)\n```\n\
                [a](#its-here) [`a`](page.md#twice-1) [a](https://example.com) `[a](code.md)`\n\
                [a](gone.md) ![a](gone.png) [a](#comment) [a](page.md#twice-2)";
    fs::write(&page, text).unwrap();
    assert_eq!(
        broken_links(&page),
        ["gone.md", "gone.png", "#comment", "page.md#twice-2"]
    );
}
