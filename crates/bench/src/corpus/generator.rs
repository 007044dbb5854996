//! Generates the events of a corpus, chunk by chunk.
//!
//! Each event has its own random generator, made from the seed and the event's index, so the number of threads does not
//! affect the result. Authors, hashtags and referenced notes follow Zipf's law ([`Random::zipf`]): a few are chosen very
//! often. The sizes and percentages only shape the data, and no code depends on their exact values.

use std::{collections::HashMap, fmt::Write as _, thread};

use esker_nostr::{Event, EventFields as _, EventId, Keys, PublicKey, kind};

use super::{Recipe, SECONDS_PER_EVENT};
use crate::{corpus_summary::ARTICLE, random::Random};

/// The busiest authors have many followers. The first is in 60 % of the contact lists.
const FAMOUS_AUTHORS: usize = 10;

/// A note that later events may refer to.
#[derive(Clone, Copy)]
struct EarlierNote {
    id: EventId,
    author: usize,
}

/// The authors, and the notes that they have written.
pub(super) struct CorpusGenerator {
    seed: u64,
    first_time: i64,
    unsigned: bool,
    /// The busiest author is first.
    author_keys: Vec<Keys>,
    author_by_key: HashMap<PublicKey, usize>,
    /// The notes of all earlier chunks, oldest first.
    notes: Vec<EarlierNote>,
}

impl CorpusGenerator {
    pub(super) fn new(recipe: Recipe) -> anyhow::Result<Self> {
        let first_time = recipe.first_time()?;
        let author_keys: Vec<Keys> = (0..recipe.authors())
            // The rotation keeps the seed out of the low bits, so that different seeds share no author.
            .map(|author| Keys::from_seed(recipe.seed.rotate_left(32) ^ author))
            .collect();
        Ok(Self {
            seed: recipe.seed,
            first_time,
            unsigned: recipe.unsigned,
            author_by_key: author_keys.iter().map(Keys::public).zip(0..).collect(),
            author_keys,
            notes: Vec::new(),
        })
    }

    /// Generates the events `from` to `to` on all cores.
    pub(super) fn generate(&self, from: u64, to: u64) -> Vec<Event> {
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
    pub(super) fn remember(&mut self, chunk: &[Event]) {
        let notes = chunk.iter().filter(|event| event.kind() == kind::TEXT_NOTE);
        self.notes.extend(notes.map(|event| EarlierNote {
            id: event.id(),
            author: self.author_by_key[&event.pubkey()],
        }));
    }
}

type Tags = Vec<Vec<String>>;

/// Generates one event.
struct EventGenerator<'a> {
    generator: &'a CorpusGenerator,
    random: Random,
    author: usize,
    created_at: i64,
}

const REACTION: u16 = 7;
const COMMENT: u16 = 1111;
const REPORT: u16 = 1984;
const ZAP_RECEIPT: u16 = 9735;
const FOLLOW_SET: u16 = 30_000;
const APP_DATA: u16 = 30_078;

/// Nostr event kinds and their shares in per mille, which add up to 1,000.
pub(super) const KINDS: [(u16, usize); 15] = [
    (kind::TEXT_NOTE, 375),
    (REACTION, 270),
    (ZAP_RECEIPT, 70),
    (kind::GIFT_WRAP, 60),
    (kind::REPOST, 55),
    (kind::METADATA, 30),
    (kind::CONTACTS, 30),
    (kind::DIRECT_MESSAGE, 28),
    (COMMENT, 20),
    (kind::RELAY_LIST, 16),
    (APP_DATA, 14),
    (kind::DELETION, 10),
    (FOLLOW_SET, 8),
    (ARTICLE, 8),
    (REPORT, 6),
];

impl<'a> EventGenerator<'a> {
    /// Chooses the author and the time of the event with this index.
    fn at(generator: &'a CorpusGenerator, index: u64) -> Self {
        let mut random = Random::at(generator.seed, index);
        let author = random.zipf(generator.author_keys.len());
        let jitter = i64::try_from(random.below(3)).expect("a small number");
        let created_at =
            generator.first_time + i64::try_from(index).unwrap_or(i64::MAX / 4) * SECONDS_PER_EVENT + jitter;
        Self {
            generator,
            random,
            author,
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
            &self.generator.author_keys[self.author],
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
            kind::METADATA => (vec![], self.profile()),
            kind::CONTACTS => (self.contacts(), String::new()),
            kind::DIRECT_MESSAGE => (
                vec![self.random_p_tag()],
                format!("{}?iv=AAAAAAAAAAAAAAAAAAAAAA==", self.letters(60, 400)),
            ),
            kind::DELETION => (self.deletion_tags(), "mistake".into()),
            kind::REPOST => (self.note_reference(Some("reply")), self.letters(500, 900)),
            REACTION => (
                self.note_reference(None),
                ["+", "❤️", "🤙", "🔥"][self.random.below(4)].into(),
            ),
            kind::GIFT_WRAP => (vec![self.random_p_tag()], self.letters(900, 2_200)),
            REPORT => (self.note_reference(Some("reply")), "spam".into()),
            ZAP_RECEIPT => self.zap(),
            kind::RELAY_LIST => (self.relays(), String::new()),
            FOLLOW_SET | APP_DATA => self.list(kind),
            ARTICLE => self.article(),
            _ => self.note(),
        }
    }

    fn note(&mut self) -> (Tags, String) {
        let mut tags = Tags::new();
        if self.random.percent(55) {
            tags.extend(self.note_reference(Some("reply")));
            if self.random.percent(50) {
                tags.extend(self.note_reference(Some("reply")));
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

    /// The `e` and `p` tags for an earlier note, usually a recent one.
    fn note_reference(&mut self, marker: Option<&str>) -> Tags {
        let Some(note) = self.earlier_note() else {
            return vec![self.random_p_tag()];
        };
        let mut e = vec!["e".into(), note.id.to_string(), "wss://relay.example.com".into()];
        e.extend(marker.map(str::to_owned));
        vec![e, self.p_tag(note.author)]
    }

    /// Picks a note of an earlier chunk, preferably a recent one.
    fn earlier_note(&mut self) -> Option<EarlierNote> {
        let notes = &self.generator.notes;
        (!notes.is_empty()).then(|| notes[notes.len() - 1 - self.random.zipf(notes.len())])
    }

    /// The tags of a deletion. It names one of the author's notes if a short search finds one, and otherwise an article.
    fn deletion_tags(&mut self) -> Tags {
        let own = (0..200).find_map(|_| self.earlier_note().filter(|note| note.author == self.author));
        match own {
            Some(note) => vec![
                vec!["e".into(), note.id.to_string()],
                vec!["k".into(), "1".into()],
            ],
            None => vec![vec![
                "a".into(),
                format!("30023:{}:draft", self.generator.author_keys[self.author].public()),
            ]],
        }
    }

    fn random_p_tag(&mut self) -> Vec<String> {
        let author = self.random.zipf(self.generator.author_keys.len());
        self.p_tag(author)
    }

    fn p_tag(&self, author: usize) -> Vec<String> {
        vec![
            "p".into(),
            self.generator.author_keys[author].public().to_string(),
        ]
    }

    /// The `p` tags of a contact list: some of the `FAMOUS_AUTHORS` authors, and a range of the other authors.
    fn contacts(&mut self) -> Tags {
        let count = match self.random.below(10) {
            0..4 => self.random.range(20, 150),
            4..8 => self.random.range(150, 450),
            _ => self.random.range(450, 900),
        };

        let author_count = self.generator.author_keys.len();
        let famous = FAMOUS_AUTHORS.min(author_count - 1);
        let first = self.random.below(author_count - famous);
        let mut followed: Vec<usize> = (0..famous)
            .filter(|author| self.random.percent(60 / (author + 1)))
            .collect();
        // The others are neighbours in the list, so that no key comes twice.
        followed.extend(
            (0..count.min(author_count - famous))
                .map(|offset| famous + (first + offset) % (author_count - famous)),
        );
        followed.into_iter().map(|author| self.p_tag(author)).collect()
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
        let request_about = self.note_reference(None);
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
        if kind == FOLLOW_SET {
            tags.extend((0..self.random.range(5, 80)).map(|_| self.random_p_tag()));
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

    /// A text whose length is in `from..to`. Its random letters and digits compress as badly as ciphertext does.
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
