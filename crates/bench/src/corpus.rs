//! A corpus of signed events that resembles the content of real relays. A seed gives the same corpus on every machine.
//!
//! Each event has its own random generator, made from the seed and the event's index, so the number of threads does not
//! affect the result. Authors, hashtags and referenced notes follow Zipf's law (`Random::zipf`): a few are chosen very
//! often. The sizes and percentages in this file only shape the data, and no code depends on their exact values.

use std::{
    collections::HashMap,
    fmt::Write as _,
    io::{self, Write as _},
    path::{Path, PathBuf},
    thread,
};

use anyhow::Context as _;
use esker_events_api::Clock;
use esker_nostr::{Event, EventFields as _, EventId, Keys, PublicKey, kind};
use esker_support::{
    lines::{self, Output},
    progress, table,
    time::parse_time,
};

use crate::{Program, random::Random};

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
    fn begin(&self) -> anyhow::Result<i64> {
        let span = i64::try_from(self.events)
            .ok()
            .and_then(|events| events.checked_mul(STEP_SECONDS));
        let begin = span.map(|span| self.end.map_or(BEGIN, |end| end - span));
        begin
            .filter(|begin| *begin >= 0)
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

/// Runs the command.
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

    // `false` refuses to overwrite an existing file.
    let mut output = Output::create(file, false).with_context(failed)?;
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

    // An atomic output gets its name only in `finish`, so an interrupted run leaves no partial file.
    if next == events || !output.is_atomic() {
        output.finish().with_context(failed)?;
    }
    bar.finish_and_clear();
    Ok(next == events)
}

/// The number of events in a chunk. They are generated on all cores, so they refer only to earlier chunks.
const CHUNK_EVENTS: u64 = 2_048;
/// The time of the first event, in Unix seconds, unless an end is chosen.
const BEGIN: i64 = 1_700_000_000;
/// The seconds from one event to the next.
const STEP_SECONDS: i64 = 2;
/// The number of the busiest authors who have many followers. The first is in 60 % of the contact lists.
const FAMOUS: usize = 10;

/// A note that later events may refer to.
#[derive(Clone, Copy)]
struct EarlierNote {
    id: EventId,
    author: usize,
}

/// The authors, and the notes that they have written.
struct CorpusGenerator {
    seed: u64,
    /// The time of the first event, in Unix seconds.
    begin: i64,
    unsigned: bool,
    /// The authors' keys, the busiest author first.
    people: Vec<Keys>,
    /// The index of each key in `people`.
    indexes: HashMap<PublicKey, usize>,
    /// The notes of all earlier chunks, oldest first.
    notes: Vec<EarlierNote>,
}

impl CorpusGenerator {
    fn new(recipe: Recipe) -> anyhow::Result<Self> {
        let begin = recipe.begin()?;
        let people: Vec<Keys> = (0..recipe.authors())
            // The rotation keeps the seed out of the low bits, so that different seeds share no author.
            .map(|person| Keys::from_seed(recipe.seed.rotate_left(32) ^ person))
            .collect();
        Ok(Self {
            seed: recipe.seed,
            begin,
            unsigned: recipe.unsigned,
            indexes: people.iter().map(Keys::public).zip(0..).collect(),
            people,
            notes: Vec::new(),
        })
    }

    /// Generates the events `from` to `to` on all cores.
    fn generate(&self, from: u64, to: u64) -> Vec<Event> {
        let threads = thread::available_parallelism().map_or(1, usize::from) as u64;
        let share = (to - from).div_ceil(threads).max(1);
        thread::scope(|scope| {
            let parts: Vec<_> = (from..to)
                .step_by(usize::try_from(share).expect("a chunk is small"))
                .map(|start| {
                    scope.spawn(move || {
                        (start..(start + share).min(to))
                            .map(|index| EventGenerator::at(self, index).event())
                            .collect::<Vec<_>>()
                    })
                })
                .collect();
            parts
                .into_iter()
                .flat_map(|part| part.join().expect("generating an event does not panic"))
                .collect()
        })
    }

    /// Records the notes of a finished chunk, so that later events can refer to them.
    fn remember(&mut self, chunk: &[Event]) {
        let notes = chunk.iter().filter(|event| event.kind() == kind::TEXT_NOTE);
        self.notes.extend(notes.map(|event| EarlierNote {
            id: event.id(),
            author: self.indexes[&event.pubkey()],
        }));
    }
}

type Tags = Vec<Vec<String>>;

/// Generates one event.
struct EventGenerator<'a> {
    generator: &'a CorpusGenerator,
    random: Random,
    /// The author's index in `people`.
    person: usize,
    created_at: i64,
}

/// Nostr event kinds and their shares in per mille, which add up to 1,000.
///
/// In this order, they are: note, reaction, zap receipt, gift wrap, repost, profile, contact list, direct message,
/// comment, relay list, app data, deletion request, follow set, article and report.
const KINDS: [(u16, usize); 15] = [
    (1, 375),
    (7, 270),
    (9735, 70),
    (1059, 60),
    (6, 55),
    (0, 30),
    (3, 30),
    (4, 28),
    (1111, 20),
    (10_002, 16),
    (30_078, 14),
    (5, 10),
    (30_000, 8),
    (30_023, 8),
    (1984, 6),
];

impl<'a> EventGenerator<'a> {
    /// Chooses the author and the time of the event with this index.
    fn at(generator: &'a CorpusGenerator, index: u64) -> Self {
        let mut random = Random::at(generator.seed, index);
        let person = random.zipf(generator.people.len());
        let jitter = i64::try_from(random.below(3)).expect("a small number");
        let created_at =
            generator.begin + i64::try_from(index).unwrap_or(i64::MAX / 4) * STEP_SECONDS + jitter;
        Self {
            generator,
            random,
            person,
            created_at,
        }
    }

    fn event(mut self) -> Event {
        let kind = self.kind();
        let (tags, content) = self.body(kind);
        let seal = if self.generator.unsigned {
            Keys::unsigned
        } else {
            Keys::sign
        };
        seal(
            &self.generator.people[self.person],
            kind,
            self.created_at,
            &tags,
            &content,
        )
    }

    /// Draws a kind with the probabilities of `KINDS`.
    fn kind(&mut self) -> u16 {
        let mut left = self.random.below(1_000);
        for (kind, share) in KINDS {
            if left < share {
                return kind;
            }
            left -= share;
        }
        kind::TEXT_NOTE
    }

    /// Returns the tags and the content for one of the `KINDS`.
    fn body(&mut self, kind: u16) -> (Tags, String) {
        match kind {
            0 => (vec![], self.profile()),
            3 => (self.contacts(), String::new()),
            4 => (
                vec![self.p(None)],
                format!("{}?iv=AAAAAAAAAAAAAAAAAAAAAA==", self.letters(60, 400)),
            ),
            5 => (self.own_note(), "mistake".into()),
            6 => (self.about_note(false), self.letters(500, 900)),
            7 => (
                self.about_note(true),
                ["+", "❤️", "🤙", "🔥"][self.random.below(4)].into(),
            ),
            1059 => (vec![self.p(None)], self.letters(900, 2_200)),
            1984 => (self.about_note(false), "spam".into()),
            9735 => self.zap(),
            10_002 => (self.relays(), String::new()),
            30_000 | 30_078 => self.list(kind),
            30_023 => self.article(),
            _ => self.note(),
        }
    }

    fn note(&mut self) -> (Tags, String) {
        let mut tags = Tags::new();
        if self.random.percent(55) {
            tags.extend(self.about_note(false));
            if self.random.percent(50) {
                tags.extend(self.about_note(false));
            }
        }

        let mut content = self.words(4, 60);
        if self.random.percent(25) {
            for _ in 0..self.random.range(1, 4) {
                let tag = self.hashtag();
                let _ = write!(content, " #{tag}");
                tags.push(vec!["t".into(), tag]);
            }
        }

        if self.random.percent(15) {
            let link = self.letters(40, 64);
            let _ = write!(content, "\nhttps://media.example.com/{link}.jpg");
        }
        (tags, content)
    }

    /// The `e` and `p` tags for an earlier note, usually a recent one. The `e` tag gets the marker `reply`,
    /// except in a reaction or a zap.
    fn about_note(&mut self, is_reaction: bool) -> Tags {
        let Some(note) = self.note_before() else {
            return vec![self.p(None)];
        };
        let mut e = vec!["e".into(), note.id.to_string(), "wss://relay.example.com".into()];
        if !is_reaction {
            e.push("reply".into());
        }
        vec![e, self.p(Some(note.author))]
    }

    /// Picks a note of an earlier chunk, preferably a recent one. `None` if there is none yet.
    fn note_before(&mut self) -> Option<EarlierNote> {
        let notes = &self.generator.notes;
        (!notes.is_empty()).then(|| notes[notes.len() - 1 - self.random.zipf(notes.len())])
    }

    /// The tags of a deletion. It names one of the author's notes if a short search finds one, and otherwise an article.
    fn own_note(&mut self) -> Tags {
        let own = (0..200).find_map(|_| self.note_before().filter(|note| note.author == self.person));
        match own {
            Some(note) => vec![
                vec!["e".into(), note.id.to_string()],
                vec!["k".into(), "1".into()],
            ],
            None => vec![vec![
                "a".into(),
                format!("30023:{}:draft", self.generator.people[self.person].public()),
            ]],
        }
    }

    /// A `p` tag for this person, or for a random one.
    fn p(&mut self, person: Option<usize>) -> Vec<String> {
        let person = person.unwrap_or_else(|| self.random.zipf(self.generator.people.len()));
        vec!["p".into(), self.generator.people[person].public().to_string()]
    }

    /// The `p` tags of a contact list: some of the `FAMOUS` authors, and a range of the other authors.
    fn contacts(&mut self) -> Tags {
        let count = match self.random.below(10) {
            0..4 => self.random.range(20, 150),
            4..8 => self.random.range(150, 450),
            _ => self.random.range(450, 900),
        };

        let people = self.generator.people.len();
        let famous = FAMOUS.min(people - 1);
        let first = self.random.below(people - famous);
        let mut followed: Vec<usize> = (0..famous)
            .filter(|person| self.random.percent(60 / (person + 1)))
            .collect();
        // The others are neighbours in the list, so that no key comes twice.
        followed.extend(
            (0..count.min(people - famous)).map(|offset| famous + (first + offset) % (people - famous)),
        );
        followed.into_iter().map(|person| self.p(Some(person))).collect()
    }

    fn profile(&mut self) -> String {
        let name = self.letters(5, 14);
        let picture = self.letters(50, 64);
        let about = self.words(5, 40);
        format!(
            "{{\"name\":\"{name}\",\"about\":\"{about}\",\"picture\":\"https://media.example.com/{picture}.png\",\
             \"nip05\":\"{name}@example.com\",\"lud16\":\"{name}@wallet.example.com\"}}"
        )
    }

    fn zap(&mut self) -> (Tags, String) {
        let request_about = self.about_note(true);
        let invoice = format!("lnbc{}", self.letters(280, 340));
        let description = format!(
            "{{\"kind\":9734,\"content\":\"\",\"tags\":{},\"sig\":\"{}\"}}",
            serde_json::json!(request_about),
            self.letters(128, 129)
        );
        let mut tags = request_about;
        tags.push(vec!["bolt11".into(), invoice]);
        tags.push(vec!["description".into(), description]);
        (tags, String::new())
    }

    fn relays(&mut self) -> Tags {
        (0..self.random.range(3, 9))
            .map(|_| {
                vec![
                    "r".into(),
                    format!("wss://relay{}.example.com", self.random.zipf(300)),
                ]
            })
            .collect()
    }

    fn list(&mut self, kind: u16) -> (Tags, String) {
        let mut tags = vec![vec!["d".into(), format!("list-{}", self.random.below(5))]];
        if kind == 30_000 {
            tags.extend((0..self.random.range(5, 80)).map(|_| self.p(None)));
        }
        (tags, self.letters(100, 900))
    }

    fn article(&mut self) -> (Tags, String) {
        let mut tags = vec![
            vec!["d".into(), self.letters(8, 20)],
            vec!["title".into(), self.words(3, 9)],
            vec!["published_at".into(), self.created_at.to_string()],
        ];
        tags.extend((0..3).map(|_| vec!["t".into(), self.hashtag()]));
        (tags, self.words(300, 1_500))
    }

    fn hashtag(&mut self) -> String {
        let rank = self.random.zipf(2_000);
        if rank < 3 {
            ["nostr", "bitcoin", "grownostr"][rank].into()
        } else {
            format!("topic{rank}")
        }
    }

    /// Made-up words, whose number is in `from..to`.
    fn words(&mut self, from: usize, to: usize) -> String {
        const SYLLABLES: [&str; 16] = [
            "ka", "lo", "mi", "ner", "sto", "ve", "rin", "a", "ta", "bel", "dor", "ü", "sh", "wen", "on", "é",
        ];
        let mut text = String::new();
        for word in 0..self.random.range(from, to) {
            if word > 0 {
                text.push(' ');
            }
            for _ in 0..self.random.range(1, 4) {
                text.push_str(SYLLABLES[self.random.zipf(SYLLABLES.len())]);
            }
        }
        text
    }

    /// Random letters and digits, which compress as badly as ciphertext and invoices do.
    fn letters(&mut self, from: usize, to: usize) -> String {
        const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
        let length = self.random.range(from, to);
        let mut text = String::with_capacity(length);
        while text.len() < length {
            let mut bits = self.random.next();
            // A letter takes 5 bits, so 64 random bits give 12 letters.
            for _ in 0..12.min(length - text.len()) {
                text.push(char::from(
                    ALPHABET[usize::try_from(bits % 32).expect("below 32")],
                ));
                bits >>= 5;
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::{CHUNK_EVENTS, CorpusGenerator, KINDS, Recipe};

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
