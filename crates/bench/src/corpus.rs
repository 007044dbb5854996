//! A corpus of signed events that resembles the content of real relays. A seed gives the same corpus on every machine.

mod generator;

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use esker_events_api::Clock;
use esker_support::{
    lines::{self, Output},
    progress, table,
    time::parse_time,
};

use self::generator::CorpusGenerator;
use crate::Program;

/// The events that a measurement uses.
#[derive(Debug, clap::Args)]
pub(crate) struct Source {
    /// JSON lines of events [default: a generated corpus]
    #[arg(long, value_name = "FILE")]
    pub(crate) corpus: Option<PathBuf>,
    #[command(flatten)]
    recipe: Recipe,
}

/// The parameters of a generated corpus.
#[derive(Debug, Clone, Copy, clap::Args)]
struct Recipe {
    /// Number of generated events
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    events: u64,
    /// The same seed gives the same events
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Number of their authors [default: one for 25 events, from 400 to 50,000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    authors: Option<u32>,
    /// Time of the last event: `now`, Unix seconds or a date [default: the first is from November 2023]
    #[arg(long, value_name = "TIME", value_parser = parse_end)]
    end: Option<i64>,
    /// Write zeros in place of signatures. That is several times as fast, and enough for `import --no-verify`
    #[arg(long)]
    unsigned: bool,
}

fn parse_end(text: &str) -> anyhow::Result<i64> {
    let seconds = if text == "now" {
        Clock::system().now()
    } else {
        parse_time(text)?
    };
    anyhow::ensure!(u32::try_from(seconds).is_ok(), "it must be between 1970 and 2106");
    Ok(seconds)
}

impl Recipe {
    /// The time of the first event.
    fn first_time(&self) -> anyhow::Result<i64> {
        let span = i64::try_from(self.events)
            .ok()
            .and_then(|events| events.checked_mul(SECONDS_PER_EVENT));
        let first_time = span.map(|span| self.end.map_or(DEFAULT_FIRST_TIME, |end| end - span));
        first_time
            .filter(|first_time| *first_time >= 0)
            .context("so many events, two seconds apart, would begin before 1970")
    }

    fn authors(&self) -> u64 {
        self.authors
            .map_or((self.events / 25).clamp(400, 50_000), u64::from)
    }
}

/// Arguments of `bench corpus`.
#[derive(Debug, clap::Args)]
pub(crate) struct CorpusArgs {
    /// The file to write, compressed if it ends with .gz or .zst; `-` is standard output
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    recipe: Recipe,
}

pub(crate) fn run(program: &dyn Program, args: &CorpusArgs) -> anyhow::Result<()> {
    if write(program, &args.file, args.recipe)? && !lines::is_pipe(&args.file) {
        // The corpus is complete even if nobody reads standard error.
        let _ = writeln!(
            io::stderr(),
            "wrote {} events to {}",
            table::number(args.recipe.events),
            args.file.display()
        );
    }
    Ok(())
}

/// The user's corpus, or a generated one in a temporary folder. Dropping the returned folder deletes it.
pub(crate) fn provide(
    program: &dyn Program,
    source: &Source,
) -> anyhow::Result<(PathBuf, Option<tempfile::TempDir>)> {
    if let Some(file) = &source.corpus {
        return Ok((file.clone(), None));
    }
    let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
    let file = folder.path().join("corpus.jsonl");
    write(program, &file, source.recipe)?;
    Ok((file, Some(folder)))
}

/// Writes a corpus. Returns `false` if it was interrupted.
fn write(program: &dyn Program, file: &Path, recipe: Recipe) -> anyhow::Result<bool> {
    let mut generator = CorpusGenerator::new(recipe)?;
    let events = recipe.events;
    let failed = || format!("cannot write {}", file.display());
    let bar = progress::count(Some(events), program.json());
    bar.set_message("generating the corpus");

    let overwrite = false;
    let mut output = Output::create(file, overwrite).with_context(failed)?;
    let mut next = 0;
    while next < events && !program.is_interrupted() {
        let end = (next + CHUNK_EVENTS).min(events);
        let chunk = generator.generate(next, end);
        for event in &chunk {
            output.line(event.json()).with_context(failed)?;
        }
        generator.remember(&chunk);
        next = end;
        bar.set_position(next);
    }

    // An atomic output gets its name only in `finish`, so an interrupt leaves no partial file.
    if next == events || !output.is_atomic() {
        output.finish().with_context(failed)?;
    }
    bar.finish_and_clear();
    Ok(next == events)
}

/// The number of events in a chunk. They are generated on all cores, so they refer only to earlier chunks.
const CHUNK_EVENTS: u64 = 2_048;
/// In Unix seconds, unless an end is chosen.
const DEFAULT_FIRST_TIME: i64 = 1_700_000_000;
const SECONDS_PER_EVENT: i64 = 2;
#[cfg(test)]
mod tests {
    use super::{CHUNK_EVENTS, CorpusGenerator, Recipe, generator::KINDS};

    fn corpus(seed: u64, events: u64) -> Vec<esker_nostr::Event> {
        let mut generator = CorpusGenerator::new(Recipe {
            events,
            seed,
            authors: None,
            end: None,
            unsigned: false,
        })
        .unwrap();
        let mut all = Vec::new();
        for from in (0..events).step_by(usize::try_from(CHUNK_EVENTS).unwrap()) {
            let chunk = generator.generate(from, (from + CHUNK_EVENTS).min(events));
            generator.remember(&chunk);
            all.extend(chunk);
        }
        all
    }

    #[test]
    #[ignore = "slow"]
    fn a_corpus_is_the_same_for_its_seed_valid_and_in_time_order() {
        use esker_nostr::EventFields as _;
        let events = corpus(7, 5_000);
        assert!(
            events
                .iter()
                .zip(corpus(7, 5_000))
                .all(|(one, other)| *one.json() == other.json())
        );
        assert_ne!(events[0].json(), corpus(8, 1)[0].json());

        for event in events.iter().step_by(50) {
            event.verify().unwrap();
            assert_eq!(
                esker_nostr::Event::parse(event.json()).unwrap().json(),
                event.json()
            );
        }

        assert!(
            events
                .windows(2)
                .all(|pair| pair[0].created_at() <= pair[1].created_at() + 2)
        );

        let bytes = |kind: Option<u16>| -> usize {
            events
                .iter()
                .filter(|event| kind.is_none_or(|kind| kind == event.kind()))
                .map(|event| event.json().len())
                .sum()
        };
        let contacts = 100 * bytes(Some(3)) / bytes(None);
        assert!(
            (38..=48).contains(&contacts),
            "contact lists are {contacts} % of the bytes"
        );
        let mean = bytes(None) / events.len();
        assert!((1_200..=1_700).contains(&mean), "an event has {mean} bytes");
    }

    #[test]
    #[ignore = "slow"]
    fn the_shares_of_kinds_are_per_mille() {
        assert_eq!(KINDS.iter().map(|(_, share)| share).sum::<usize>(), 1_000);
    }
}
