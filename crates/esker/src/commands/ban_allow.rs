//! `esker ban` and `esker allow`: decisions about authors, events, kinds, words and addresses.
//!
//! Both commands take the same targets, and store one [`Change`] for each. A change has a [`Subject`], which is the kind
//! of target, an *entry*, which is the target as text, and a [`Value`]. A change without a value removes the
//! operators' decision, so that the configuration applies again.

mod lift;
mod list;

use esker_relay::internal::{Change, Subject, Value, author, event, events_and_files};
use serde_json::json;

use self::{lift::lift, list::list};
use crate::{
    administration::{self, Settings, entry_of, with_files},
    context::Context,
    exit::{Exit, Usage},
    output,
    store::Access,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Allow,
    Ban,
}

impl Verdict {
    fn is_allow(self) -> bool {
        self == Self::Allow
    }

    fn past_tense(self) -> &'static str {
        match self {
            Self::Allow => "allowed",
            Self::Ban => "banned",
        }
    }
}

/// Arguments of `ban`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A ban applies at once on every node, and overrides the configuration. The events of a banned author are hidden, and \
come back if the ban is lifted or undone within moderation.undo_days. A ban of a kind, a word or an address leaves stored events \
alone. Without arguments, it lists the bans.

Examples:
  esker ban npub1… --dry-run       counts the events that would be hidden
  esker ban npub1… --reason spam
  esker ban note1… 203.0.113.0/24
  esker ban --kind 4 --word 'free money'
  esker ban --lift npub1…")]
pub(crate) struct Ban {
    #[command(flatten)]
    decision: DecisionArgs,
}

/// Arguments of `allow`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A decision applies at once on every node, and overrides the configuration. Allowing an author or an event also lifts \
its ban. Without arguments, it lists what operators have allowed.

Examples:
  esker allow npub1… --reason 'my sister'
  esker allow npub1… --for 30d
  esker allow --writers allowed --readers allowed   closes the relay
  esker allow --writers config                      leaves it to the file
  esker allow --lift npub1…")]
pub(crate) struct Allow {
    #[command(flatten)]
    decision: DecisionArgs,
    /// Who may write
    #[arg(long, value_name = "WHO", conflicts_with = "lift")]
    writers: Option<Who>,
    /// Who may read
    #[arg(long, value_name = "WHO", conflicts_with = "lift")]
    readers: Option<Who>,
    /// End the authors' memberships, with their roles, after this time, such as 30d; 0 means never
    #[arg(long = "for", value_name = "DURATION", value_parser = super::invite::seconds, conflicts_with_all = ["lift", "event", "kind", "word", "writers", "readers"], requires = "targets")]
    seconds: Option<i64>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Who {
    /// Everybody
    All,
    /// Only allowed authors
    Allowed,
    /// Whoever the configuration says
    Config,
}

// The arguments that `ban` and `allow` share.
#[derive(Debug, clap::Args)]
struct DecisionArgs {
    /// Authors (npub1… or hexadecimal), events (note1…), the hashes of files, or IP addresses and networks
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
    /// An event, by its id; may be repeated
    #[arg(long, value_name = "ID")]
    event: Vec<String>,
    /// An event kind; may be repeated
    #[arg(long, value_name = "KIND")]
    kind: Vec<u16>,
    /// A word or phrase in the content of events; may be repeated
    #[arg(long, value_name = "TEXT")]
    word: Vec<String>,
    /// The reason, which all operators can see
    #[arg(long, value_name = "TEXT", conflicts_with = "lift")]
    reason: Option<String>,
    /// Take back an earlier decision
    #[arg(long)]
    lift: bool,
    /// Only check the change, and count the events that it would hide
    #[arg(long, conflicts_with = "lift")]
    dry_run: bool,
}

/// The options that only `allow` has.
#[derive(Default)]
struct AllowOptions {
    /// The changes for `--writers` and `--readers`.
    access_changes: Vec<Change>,
    /// `None` if the memberships have no end.
    membership_secs: Option<i64>,
}

pub(crate) async fn ban(context: Context, Ban { decision }: Ban) -> anyhow::Result<Exit> {
    decision
        .run(&context, Verdict::Ban, AllowOptions::default())
        .await
}

pub(crate) async fn allow(context: Context, args: Allow) -> anyhow::Result<Exit> {
    let change = |(entry, who): (&str, Option<Who>)| {
        let value = match who? {
            Who::All => Some(Value::Text("all".into())),
            Who::Allowed => Some(Value::Text("allowed".into())),
            Who::Config => None,
        };
        Some(Change::new(Subject::Relay, entry, value))
    };
    let flags = [("writers", args.writers), ("readers", args.readers)];
    let options = AllowOptions {
        access_changes: flags.into_iter().filter_map(change).collect(),
        membership_secs: args.seconds.filter(|seconds| *seconds > 0),
    };
    args.decision.run(&context, Verdict::Allow, options).await
}

impl DecisionArgs {
    /// Makes a change for each target, and then those of the options. With neither, it lists the earlier decisions.
    async fn run(self, context: &Context, verdict: Verdict, options: AllowOptions) -> anyhow::Result<Exit> {
        let AllowOptions {
            access_changes,
            membership_secs,
        } = options;
        let only_lists = !self.names_anything() && access_changes.is_empty();
        if only_lists && (self.lift || self.dry_run || self.reason.is_some()) {
            return Err(Usage("name an author, an event, an address, a --kind or a --word".into()).into());
        }

        let access = Access::read_if(only_lists || self.dry_run);
        let work = async |settings: &Settings| {
            if only_lists {
                return list(settings, verdict).await;
            }

            let changes = [self.changes(settings, verdict).await?, access_changes].concat();
            if self.lift {
                return lift(settings, changes, verdict).await;
            }
            if membership_secs.is_some() && changes.iter().any(|change| change.subject != Subject::Author) {
                return Err(Usage("--for applies only to authors".into()).into());
            }

            // A preview fails for a change that the relay would refuse. All come first, so that a mistake in one
            // changes nothing.
            for change in &changes {
                let hidden_events = settings.relay.preview(change.clone()).await?;
                if self.dry_run {
                    let files = settings.relay.count_files(change).await?;
                    print_preview(change, hidden_events, files, settings.json)?;
                }
            }

            if !self.dry_run {
                for change in changes {
                    apply(settings, change, verdict, membership_secs).await?;
                }
            }

            let allowed_kinds = self.kind.iter().filter(|_| verdict.is_allow());
            for note in allowed_kinds.filter_map(|kind| settings.relay.note_on_allowed_kind(*kind)) {
                eprintln!("note: {note}");
            }
            Ok(())
        };
        administration::run(context, access, work).await
    }

    fn names_anything(&self) -> bool {
        !(self.targets.is_empty() && self.event.is_empty() && self.kind.is_empty() && self.word.is_empty())
    }

    /// One change for each target, event, kind and word. Fails if one of them is malformed.
    async fn changes(&self, settings: &Settings, verdict: Verdict) -> anyhow::Result<Vec<Change>> {
        let with_reason = if verdict.is_allow() {
            Value::Allowed
        } else {
            Value::Denied
        };
        let value = (!self.lift).then(|| with_reason(self.reason.clone().unwrap_or_default()));

        let mut entries = Vec::new();
        for target in &self.targets {
            entries.push((subject_of(settings, target.trim()).await?, target.clone()));
        }
        entries.extend(self.event.iter().map(|id| (Subject::Event, id.clone())));
        entries.extend(self.kind.iter().map(|kind| (Subject::Kind, kind.to_string())));
        entries.extend(self.word.iter().map(|word| (Subject::Word, word.clone())));

        let checked = |(subject, entry)| {
            Change::new(subject, entry, value.clone())
                .checked()
                .map_err(Usage)
        };
        Ok(entries.into_iter().map(checked).collect::<Result<_, _>>()?)
    }
}

/// Makes one change, and reports it. Allowing an author makes a member, for `membership_secs` or without an end.
async fn apply(
    settings: &Settings,
    change: Change,
    verdict: Verdict,
    membership_secs: Option<i64>,
) -> anyhow::Result<()> {
    let member = author(&change.entry)
        .ok()
        .filter(|_| verdict.is_allow() && change.subject == Subject::Author);
    let former_end = member.and_then(|key| settings.relay.member_until(&key));

    let number = match membership_secs {
        Some(seconds) => settings.relay.allow_for(change, seconds).await?,
        None => settings.relay.change(change).await?,
    };
    settings.report(number).await?;

    if let (Some(end), None) = (former_end, membership_secs) {
        eprintln!(
            "note: this membership was to end at {}, and now has no end; `esker undo {number}` restores it",
            crate::table::time(end)
        );
    }
    Ok(())
}

/// Decides from its spelling whether a target is an author, an event or an address.
async fn subject_of(settings: &Settings, target: &str) -> anyhow::Result<Subject> {
    let bare = target.trim_start_matches("nostr:");
    Ok(match (author(target), event(target)) {
        // In hexadecimal, an event's id looks like a public key. It counts as an event only if the relay knows it.
        (Ok(_), Ok(id)) if settings.relay.knows_event(id).await? => Subject::Event,
        _ if bare.starts_with("note1") || bare.starts_with("nevent1") => Subject::Event,
        _ if bare.parse::<u16>().is_ok() => {
            return Err(Usage(format!(
                "`{bare}` is not a key, an id or an address; for a kind, use `--kind {bare}`"
            ))
            .into());
        }
        // An IP address has dots or colons, but so has a name such as `alice@example.com`.
        _ if bare.contains(['.', ':']) && !bare.contains('@') => Subject::Address,
        _ => Subject::Author,
    })
}

fn print_preview(change: &Change, hidden_events: u64, files: u64, json: bool) -> std::io::Result<()> {
    if json {
        let object = json!({ "subject": change.subject, "entry": change.entry, "would_hide": hidden_events });
        return output::line(with_files(object, files));
    }

    let entry = entry_of(change, files);
    match &change.value {
        Some(Value::Denied(_)) => output::line(format_args!(
            "would ban {entry}, which hides {}",
            events_and_files(hidden_events, files)
        )),
        Some(Value::Allowed(_)) => output::line(format_args!("would allow {entry}")),
        Some(Value::Text(text)) => output::line(format_args!("would set {entry} to `{text}`")),
        None => output::line(format_args!("would leave {entry} to the configuration")),
    }
}
