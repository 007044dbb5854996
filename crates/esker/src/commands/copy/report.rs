//! Prints what a copy has done, and what it has left out.

use esker_relay::internal::StoreCopy;
use serde_json::json;

use crate::{
    administration::events,
    context::Context,
    exit::Exit,
    output::{self, printable},
    store::OpenStore,
};

const MAX_NAMES_SHOWN: usize = 3;

/// Prints what a finished copy has left out or keeps hidden, and chooses the exit code.
pub(super) async fn report_omissions(
    copy: &StoreCopy,
    target: &OpenStore,
    with_apps: bool,
) -> anyhow::Result<Exit> {
    let hidden = crate::quarantine::count(&**target.events()).await?;
    if hidden > 0 {
        eprintln!("the destination's quarantine has {}", events(hidden));
    }
    for (kind, names) in copy.left_behind().await? {
        eprintln!("{}; --all copies them too", left_behind_note(kind, &names));
    }

    let omissions = copy.omissions();
    for omission in &omissions {
        eprintln!("{}", printable(omission));
    }
    if with_apps && omissions.is_empty() {
        eprintln!("the jobs, streams and schedules of apps were copied too");
    }

    Ok(if omissions.is_empty() {
        Exit::Done
    } else {
        Exit::Partly
    })
}

fn left_behind_note(kind: &str, names: &[String]) -> String {
    let shown: Vec<_> = names
        .iter()
        .take(MAX_NAMES_SHOWN)
        .map(|name| format!("`{}`", printable(name)))
        .collect();
    let more = match names.len() - shown.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("the {kind}s of apps were not copied: {}{more}", shown.join(", "))
}

pub(super) fn print_counts(context: &Context, copy: &StoreCopy) -> anyhow::Result<()> {
    let refused = copy.refused;
    let figures = json!({ "copied": copy.copied, "deleted": copy.deleted, "refused": refused });
    let text = format!("copied {} events, deleted {}", copy.copied, copy.deleted);
    output::result(context.json, figures, text)?;

    if refused > 0 {
        eprintln!(
            "the destination store refused {refused} events because it has newer versions, deletion \
             requests or requests to vanish for them"
        );
    }
    Ok(())
}
