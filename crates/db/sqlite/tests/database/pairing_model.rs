//! Generated histories, whose database file of one moment is paired with the log of another, or with none
//! (DB-60 to DB-63).
//!
//! The model knows nothing of stamps. It knows the store's versions, and who has written and checkpointed.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{Read as _, Seek as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use esker_db_sqlite::{
    Database, Error, Options, Synchronous, block_on, note_path,
    rusqlite::{self, Connection},
    store_files,
};
use esker_testing::{histories::seeds, random::Random, thorough::sample};

use crate::support::{MINUTE, NOTES};

const STEPS: usize = 30;
const PAGE: usize = 4096;

/// Most of an open is a wait for the system's list of locks.
const THREADS: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Write,
    FailedCommit,
    Stop,
    /// Every program dies, possibly in the middle of a checkpoint.
    Crash,
    /// A handle opens the store for reading, and closes it.
    Read,
    AppWrite,
    AppCheckpoint(&'static str),
    AppVacuum,
    AppStop,
    /// A read begins that holds up checkpoints, or it ends.
    LongRead,
}

/// The content of the files. An empty log stands for none.
#[derive(Clone, PartialEq, Eq, Default)]
struct Files {
    database: Vec<u8>,
    log: Vec<u8>,
}

impl Files {
    /// Replaces the files of a store that nobody has open.
    fn put(&self, path: &Path) {
        let [_, log, index] = store_files(path);
        for file in [&log, &index, &note_path(path)] {
            let _ = fs::remove_file(file);
        }
        fs::write(path, &self.database).unwrap();
        if !self.log.is_empty() {
            fs::write(log, &self.log).unwrap();
        }
    }

    fn pages(&self) -> &[u8] {
        &self.database[..self.database.len() / PAGE * PAGE]
    }

    fn is_marked(&self) -> bool {
        self.pages().len() < self.database.len()
    }

    fn salt(&self) -> Option<[u8; 8]> {
        self.log.get(16..24)?.try_into().ok()
    }
}

/// The store between two steps.
struct Moment {
    files: Files,
    version: usize,
    /// The version after the handle's last write, if the file without its log must have that write or be refused.
    promised: Option<usize>,
    /// The handle has committed to this log.
    is_handles_log: bool,
    /// A crash has interrupted a checkpoint, so the file is a mix of two versions (DB-63).
    is_torn: bool,
    /// The number of checkpoints so far that another program has run, or that a long read has cut short (DB-63).
    blind_spots: usize,
}

struct World {
    path: PathBuf,
    /// Stays open, because closing a descriptor would drop SQLite's locks.
    file: Arc<Mutex<File>>,
    random: Random,
    handle: Option<Database>,
    app: Option<Connection>,
    reader: Option<Connection>,
    /// The notes after each commit.
    versions: Vec<String>,
    handles_version: usize,
    handles_logs: HashSet<[u8; 8]>,
    /// The logs in which the app has rewritten Esker's tables (DB-63).
    vacuumed_logs: HashSet<[u8; 8]>,
    torn_file: Option<Vec<u8>>,
    /// A long read may have kept the handle from adding the mark (DB-63).
    may_lack_mark: bool,
    blind_spots: usize,
}

fn options() -> Options {
    Options {
        synchronous: Synchronous::Normal,
        idle_checkpoint: Duration::from_hours(1),
        wal_limit: 48 * PAGE as u64,
        readers: 1,
        ..Options::default()
    }
}

/// Lists the notes. Each commit changes the list.
fn content(conn: &Connection) -> rusqlite::Result<String> {
    let notes =
        "SELECT ifnull(group_concat(n || ':' || length(body) || hex(substr(body, -4)), ' '), '') FROM note";
    conn.query_row(notes, [], |row| row.get(0))
}

impl World {
    fn new(path: PathBuf, seed: u64) -> Self {
        Files::default().put(&path);
        let mut world = Self {
            file: Arc::new(Mutex::new(File::open(&path).unwrap())),
            path,
            random: Random::new(seed),
            handle: None,
            app: None,
            reader: None,
            versions: vec![String::new()],
            handles_version: 0,
            handles_logs: HashSet::new(),
            vacuumed_logs: HashSet::new(),
            torn_file: None,
            may_lack_mark: false,
            blind_spots: 0,
        };
        world.handle();
        world
    }

    fn handle(&mut self) -> &Database {
        let open = || Database::open(&self.path, options(), &[NOTES]).expect("DB-61");
        self.handle.get_or_insert_with(open)
    }

    fn app(&mut self) -> &Connection {
        self.app.get_or_insert_with(|| {
            let app = Connection::open(&self.path).unwrap();
            app.execute_batch("PRAGMA synchronous = off; PRAGMA busy_timeout = 60000")
                .unwrap();
            content(&app).unwrap();
            app
        })
    }

    /// Reads the files. The handle's writer does that if there is one, so it runs no checkpoint meanwhile.
    fn files(&self) -> Files {
        let file = self.file.clone();
        let [_, log, _] = store_files(&self.path);
        let read = move || {
            let mut file = file.lock().unwrap();
            let mut database = Vec::new();
            file.rewind().unwrap();
            file.read_to_end(&mut database).unwrap();
            let log = fs::read(log).unwrap_or_default();
            Files { database, log }
        };
        match &self.handle {
            Some(handle) => block_on(handle.write(|_| Ok::<_, Error>(read()))).unwrap(),
            None => read(),
        }
    }

    /// Statements that add a note, and may replace and delete others.
    fn change(&mut self) -> String {
        let [replaced, deleted] = [(); 2].map(|()| self.random.below(self.versions.len() + 5));
        let [bytes, other_bytes] = [(); 2].map(|()| self.random.pick(&[10, 900, 9_000, 40_000]));
        format!(
            "DELETE FROM note WHERE n = {deleted};
             UPDATE note SET body = randomblob({other_bytes}) WHERE n = {replaced};
             INSERT INTO note VALUES ({}, randomblob({bytes}))",
            self.versions.len()
        )
    }

    fn choose(&mut self, has_others: bool) -> Step {
        let own = [
            Step::FailedCommit,
            Step::Stop,
            Step::Crash,
            Step::Read,
            Step::AppWrite,
        ];
        let mode = self.random.pick(&["PASSIVE", "RESTART", "TRUNCATE"]);
        let others = [
            Step::AppCheckpoint(mode),
            Step::AppVacuum,
            Step::AppStop,
            Step::LongRead,
        ];
        match self.random.below(10) {
            0..4 => Step::Write,
            8.. if has_others => self.random.pick(&others),
            _ => self.random.pick(&own),
        }
    }

    fn take(&mut self, step: Step, before: &Files) -> Moment {
        let is_alone = self.handle.is_none();
        let mut is_blind = self.reader.is_some();
        match step {
            Step::Write => self.write(),
            Step::FailedCommit => {
                let orphan = self.change() + "; INSERT INTO child VALUES (1)";
                let write = self
                    .handle()
                    .write(move |tx| Ok::<_, Error>(tx.connection().execute_batch(&orphan)?));
                assert!(matches!(block_on(write), Err(Error::Commit(_))));
            }
            Step::Stop => self.stop(),
            Step::Crash => self.crash(before),
            Step::Read => {
                is_blind |= is_alone && !before.is_marked();
                open(&self.path, true).expect("DB-61");
            }
            Step::AppWrite => {
                let change = self.change();
                self.app()
                    .execute_batch(&format!("BEGIN IMMEDIATE; {change}; COMMIT"))
                    .unwrap();
                let version = content(self.app()).unwrap();
                self.versions.push(version);
            }
            Step::AppCheckpoint(mode) => {
                is_blind = true;
                let checkpoint = format!(
                    "PRAGMA busy_timeout = 0; PRAGMA wal_checkpoint({mode}); PRAGMA busy_timeout = 60000"
                );
                self.app().execute_batch(&checkpoint).unwrap();
            }
            Step::AppVacuum => self.app().execute_batch("VACUUM").unwrap(),
            Step::AppStop => {
                is_blind |= is_alone;
                self.app = None;
            }
            Step::LongRead if self.reader.is_some() => self.reader = None,
            Step::LongRead => {
                let reader = self.reader.insert(Connection::open(&self.path).unwrap());
                reader.execute_batch("BEGIN; SELECT count(*) FROM note").unwrap();
                self.may_lack_mark = true;
            }
        }

        let files = self.files();
        if step == Step::AppVacuum {
            self.vacuumed_logs.extend(files.salt());
        }
        self.blind_spots += usize::from(is_blind && files.pages() != before.pages());
        let is_torn = self.torn_file.as_ref() == Some(&files.database);
        Moment {
            version: self.versions.len() - 1,
            promised: (!self.may_lack_mark && !is_torn).then_some(self.handles_version),
            is_torn,
            is_handles_log: files
                .salt()
                .is_some_and(|salt| self.handles_logs.contains(&salt) && !self.vacuumed_logs.contains(&salt)),
            blind_spots: self.blind_spots,
            files,
        }
    }

    fn write(&mut self) {
        let change = self.change();
        let write = self.handle().write(move |tx| {
            tx.connection().execute_batch(&change)?;
            Ok::<_, Error>(content(tx.connection())?)
        });
        let version = block_on(write).unwrap();
        self.handles_version = self.versions.len();
        self.versions.push(version);
        self.handles_logs.extend(self.files().salt());
    }

    fn stop(&mut self) {
        if let Some(handle) = self.handle.take() {
            block_on(handle.close());
        }
    }

    /// Lets all programs end, and puts back the files as they were.
    fn crash(&mut self, before: &Files) {
        self.reader = None;
        self.app = None;
        let mut left = before.clone();
        if self.random.once_in(2) {
            self.stop();
            before.put(&self.path);
            content(&Connection::open(&self.path).unwrap()).unwrap();
            self.copy_some_pages(&mut left);
        }
        self.stop();
        left.put(&self.path);
    }

    /// Copies random pages from the checkpointed file. After a power cut, any of them may have reached the disk.
    fn copy_some_pages(&mut self, left: &mut Files) {
        let checkpointed = self.files();
        let before = left.database.clone();
        for (index, page) in checkpointed.pages().chunks(PAGE).enumerate() {
            let place = index * PAGE..(index + 1) * PAGE;
            if self.random.once_in(2) && before.get(place.clone()) != Some(page) {
                left.database.resize(left.database.len().max(place.end), 0);
                left.database[place].copy_from_slice(page);
            }
        }
        if left.database != before {
            self.torn_file = Some(left.database.clone());
        }
    }
}

/// Opens a store and closes it. Returns its notes, or the damage that a check has found.
fn open(path: &Path, read_only: bool) -> Result<String, Error> {
    let database = Database::open(
        path,
        Options {
            read_only,
            ..options()
        },
        &[NOTES],
    )?;
    let found = block_on(database.read(MINUTE, |snapshot| {
        let conn = snapshot.connection();
        let check: String = conn.query_row("PRAGMA integrity_check", [], |row| row.get(0))?;
        Ok(if check == "ok" { content(conn)? } else { check })
    }));
    block_on(database.close());
    found
}

/// Counts the cases that a single history may lack.
#[derive(Default, Debug)]
struct CaseCounts {
    earlier_logs_refused: AtomicUsize,
    later_logs_refused: AtomicUsize,
    other_logs_applied: AtomicUsize,
    missing_logs_refused: AtomicUsize,
    complete_copies: AtomicUsize,
}

/// Opens the files of a history's moments in another place.
struct PairingTrial<'t> {
    path: PathBuf,
    versions: &'t [String],
    counts: &'t CaseCounts,
    random: Random,
}

impl PairingTrial<'_> {
    fn version(&self, opened: Result<String, Error>) -> usize {
        let content = opened.unwrap();
        let version = self.versions.iter().position(|version| *version == content);
        version.unwrap_or_else(|| panic!("the store never had this content: {content}"))
    }

    /// DB-61
    fn with_own_log(&mut self, moment: &Moment) {
        moment.files.put(&self.path);
        let read_only = self.random.once_in(2);
        assert_eq!(self.version(open(&self.path, read_only)), moment.version);
    }

    /// DB-62
    fn without_log(&mut self, moment: &Moment) {
        let Some(promised) = moment.promised else { return };
        let files = Files {
            database: moment.files.database.clone(),
            log: Vec::new(),
        };
        files.put(&self.path);
        if self.random.once_in(2) {
            // A killed reader has left this.
            fs::write(&store_files(&self.path)[1], []).unwrap();
        }

        match open(&self.path, false) {
            Err(Error::MissingLog(_)) => self.counts.missing_logs_refused.fetch_add(1, Relaxed),
            opened => {
                assert!(self.version(opened) >= promised);
                self.counts.complete_copies.fetch_add(1, Relaxed);
                return;
            }
        };
        let readable = self.version(open(&self.path, true));
        assert!(readable < moment.version, "a complete copy was refused");
        assert!(fs::read(&self.path).unwrap() == files.database);

        let accepting = Options {
            accept_missing_log: true,
            ..options()
        };
        block_on(Database::open(&self.path, accepting, &[NOTES]).unwrap().close());
        assert_eq!(self.version(open(&self.path, false)), readable);
    }

    /// DB-60
    fn with_other_log(&mut self, of_file: &Moment, of_log: &Moment) {
        let files = Files {
            database: of_file.files.database.clone(),
            log: of_log.files.log.clone(),
        };
        files.put(&self.path);
        let [_, log, index] = store_files(&self.path);

        match open(&self.path, self.random.once_in(2)) {
            Err(error @ Error::ForeignLog(_)) => {
                assert!(files.log != of_file.files.log && files.pages() != of_log.files.pages());
                assert!(error.to_string().contains(log.to_str().unwrap()));
                assert!(fs::read(&self.path).unwrap() == files.database);
                assert!(fs::read(log).unwrap() == files.log && !index.exists());
                let count = if of_log.version < of_file.version {
                    &self.counts.earlier_logs_refused
                } else {
                    &self.counts.later_logs_refused
                };
                count.fetch_add(1, Relaxed);
            }
            opened => {
                // The result is the log's version, and that has everything that the file had.
                assert_eq!(self.version(opened), of_log.version);
                if of_file.promised.is_some() {
                    Files {
                        log: Vec::new(),
                        ..files
                    }
                    .put(&self.path);
                    assert!(self.version(open(&self.path, true)) <= of_log.version);
                }
                self.counts.other_logs_applied.fetch_add(1, Relaxed);
            }
        }
    }
}

/// Prints where a history has failed.
struct FailureContext(String);

impl Drop for FailureContext {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.0);
        }
    }
}

fn run(folder: &Path, seed: u64, counts: &CaseCounts) {
    let mut world = World::new(folder.join("notes.db"), seed);
    let mut history = FailureContext(format!("seed {seed}:"));
    let mut moments: Vec<Moment> = Vec::new();
    for index in 0..STEPS {
        let step = world.choose(seed % 2 == 1);
        history.0 = format!("{} {index}:{step:?}", history.0);
        let before = world.files();
        moments.push(world.take(step, &before));
    }
    world.stop();

    let mut trial = PairingTrial {
        path: folder.join("copy.db"),
        versions: &world.versions,
        counts,
        random: Random::new(!seed),
    };
    for (index, moment) in moments.iter().enumerate() {
        let _context = FailureContext(format!("the file after step {index}"));
        trial.with_own_log(moment);
        if trial.random.once_in(3) {
            trial.without_log(moment);
        }

        let is_telling = |other: &usize| {
            let of_log = &moments[*other];
            *other != index && of_log.is_handles_log && of_log.blind_spots == moment.blind_spots
        };
        let reach = trial.random.pick(&[3, STEPS]);
        let near = index.saturating_sub(reach)..STEPS.min(index + reach);
        let others: Vec<usize> = near.filter(is_telling).collect();
        if !others.is_empty() && !moment.is_torn {
            let other = trial.random.pick(&others);
            let _context = FailureContext(format!("the log after step {other}"));
            trial.with_other_log(moment, &moments[other]);
        }
    }
}

#[test]
fn db_60_to_63_the_file_of_any_moment_opens_only_with_a_log_that_continues_it() {
    let ordinary = sample(0..40);
    let chosen = seeds(ordinary.clone());
    let counts = CaseCounts::default();
    let pending = Mutex::new(chosen.clone());
    let next = || pending.lock().unwrap().next();

    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let folder = tempfile::tempdir().unwrap();
                while let Some(seed) = next() {
                    run(folder.path(), seed, &counts);
                }
            });
        }
    });

    eprintln!("{counts:?}");
    let cases = [
        counts.earlier_logs_refused,
        counts.later_logs_refused,
        counts.other_logs_applied,
        counts.missing_logs_refused,
        counts.complete_copies,
    ];
    assert!(chosen != ordinary || cases.iter().all(|count| count.load(Relaxed) >= 5));
}
