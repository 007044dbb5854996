//! Tests with several processes. A test starts itself again, and the child finds its task in the environment.
//!
//! ```no_run
//! use esker_testing::processes::{Process, child, report};
//!
//! // In the module `processes` of the test's program.
//! fn an_answer_comes_before_the_end() {
//!     if let Some((store, number)) = child() {
//!         report("answer", i64::try_from(number + store.len()).unwrap());
//!         return;
//!     }
//!     let mut process = Process::start("an_answer_comes_before_the_end", "here", 38);
//!     assert_eq!(process.reports("answer").collect::<Vec<_>>(), [42]);
//!     process.finish();
//! }
//! ```

use std::{
    collections::BTreeSet,
    env,
    ffi::OsStr,
    io::{self, BufRead, BufReader, Read, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

const STORE: &str = "ESKER_TEST_STORE";
const NUMBER: &str = "ESKER_TEST_NUMBER";

/// In a child, the store (a folder or a URL) and the number that it was started with. In the test itself, `None`.
pub fn child() -> Option<(String, usize)> {
    let store = env::var(STORE).ok()?;
    // Ends a line that the test harness may have begun.
    println!();
    Some((store, env::var(NUMBER).unwrap().parse().unwrap()))
}

/// In a child, sends a number to the parent, with a word that names its meaning.
pub fn report(word: &str, n: i64) {
    writeln!(io::stdout().lock(), "{word} {n}").unwrap();
}

/// In a child of [`Process::start_together`], waits until all children have started.
pub fn line_up() {
    report(READY, 0);
    io::stdin().read_line(&mut String::new()).unwrap();
}

/// In a child, blocks until the parent calls [`Process::finish`] or ends.
pub fn until_finished() {
    io::copy(&mut io::stdin().lock(), &mut io::sink()).unwrap();
}

const READY: &str = "ready";

/// A child process. Dropping it kills the process.
pub struct Process {
    child: Child,
    output: Option<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts a test of the module `processes` as a child.
    pub fn start(test: &str, store: impl AsRef<OsStr>, number: usize) -> Self {
        let mut child = Command::new(env::current_exe().unwrap())
            .args([&format!("processes::{test}"), "--exact", "--nocapture"])
            .arg("--include-ignored")
            .env(STORE, store)
            .env(NUMBER, number.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = child.stdout.take().map(BufReader::new);
        Self { child, output }
    }

    /// Starts children with the numbers from 0, which continue from [`line_up`] at the same time.
    pub fn start_together(test: &str, store: impl AsRef<OsStr>, count: usize) -> Vec<Self> {
        let mut children: Vec<_> = (0..count)
            .map(|number| Self::start(test, &store, number))
            .collect();

        for child in &mut children {
            let output = child.output.as_mut().unwrap();
            let mut line = String::new();
            while !line.starts_with(READY) {
                line.clear();
                assert!(
                    output.read_line(&mut line).unwrap() > 0,
                    "{test}: a child ended early"
                );
            }
        }

        for child in &mut children {
            writeln!(child.child.stdin.as_mut().unwrap()).unwrap();
        }
        children
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The numbers that the child sends with this word until its end. This may be called once.
    pub fn reports<'w>(&mut self, word: &'w str) -> impl Iterator<Item = i64> + use<'w> {
        let lines = self.output.take().expect("it is called once").lines();
        lines.filter_map(move |line| line.unwrap().strip_prefix(word)?.trim().parse().ok())
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Asks the process to finish, and waits for its end, which must be successful.
    pub fn finish(mut self) {
        drop(self.child.stdin.take());
        let mut rest = String::new();
        if let Some(mut output) = self.output.take() {
            output.read_to_string(&mut rest).unwrap();
        }
        assert!(self.child.wait().unwrap().success(), "{rest}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ended = self.child.kill();
        let _ended = self.child.wait();
    }
}

/// Runs a child for each number in `kills`, one after the other, and kills it when it has sent that many ids with this word.
/// Returns all ids. `check` runs after each child.
///
/// # Panics
///
/// Panics if an id is sent twice.
pub fn ids_before_kills(
    test: &str,
    store: impl AsRef<OsStr>,
    word: &str,
    kills: &[usize],
    check: impl Fn(),
) -> BTreeSet<i64> {
    let mut ids = BTreeSet::new();
    for &kill_after in kills {
        let mut child = Process::start(test, &store, 0);
        for (sent, id) in child.reports(word).enumerate() {
            assert!(ids.insert(id), "{word} {id} came twice");
            if sent + 1 == kill_after {
                child.kill();
            }
        }
        check();
    }
    ids
}

/// Checks that killed workers have lost no job and ended none twice. `ended` has the jobs that they reported as ended, and
/// `end_some` ends some of the remaining ones until there are none.
///
/// # Panics
///
/// Panics if a job ended twice, or if more than `unreported` jobs are missing. A worker may be killed after it ended a job
/// and before it reported it.
pub async fn assert_each_ended_once(
    jobs: &BTreeSet<i64>,
    mut ended: BTreeSet<i64>,
    unreported: usize,
    mut end_some: impl AsyncFnMut() -> Vec<i64>,
) {
    loop {
        let batch = end_some().await;
        if batch.is_empty() {
            break;
        }
        for job in batch {
            assert!(ended.insert(job), "job {job} ended twice");
        }
    }

    let missing = jobs.difference(&ended).count();
    assert!(
        ended.is_subset(jobs) && missing <= unreported,
        "{missing} jobs are missing"
    );
}
