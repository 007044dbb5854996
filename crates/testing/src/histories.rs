//! Generated histories, on which an engine and its model must agree.
//!
//! A *history* is a sequence of operations that depends only on its seed. A failing history is shortened before it is
//! reported.

use std::{env, fmt, future::Future, ops::Range, thread};

/// The most runs that are spent on shortening a failing history.
const MAX_SHRINK_ATTEMPTS: usize = 1_000;

/// A sequence of operations on an engine and its model.
pub trait History: Clone + fmt::Display {
    /// One operation.
    type Step: Step;

    /// Generates a history from a seed.
    fn generate(seed: u64, steps: usize) -> Self;

    /// The steps.
    fn steps(&self) -> &[Self::Step];

    /// The steps, for removing some.
    fn steps_mut(&mut self) -> &mut Vec<Self::Step>;
}

/// A step of a history.
pub trait Step: Clone {
    /// A measure of its size, which simpler forms reduce.
    fn weight(&self) -> usize;

    /// The `n`-th simpler form of the step, if there is one.
    fn simpler(&self, n: usize) -> Option<Self>;
}

/// A shortened history on which the engine and the model differ.
pub struct Failure {
    seed: u64,
    steps: usize,
    text: String,
}

impl Failure {
    /// The seed of the history.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The number of steps after shortening.
    pub fn steps(&self) -> usize {
        self.steps
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Runs the histories of some seeds, and stops at the first one for which `run` returns a difference.
pub async fn compare<H: History, Run: Future<Output = Result<(), String>>>(
    seeds: impl IntoIterator<Item = u64>,
    steps: usize,
    run: impl Fn(H) -> Run,
) -> Result<(), Box<Failure>> {
    for seed in seeds {
        let _seed = PrintOnPanic(seed);
        let history = H::generate(seed, steps);

        if let Err(difference) = run(history.clone()).await {
            let mut shrink = Shrinker {
                history,
                difference,
                run: &run,
                attempts: 0,
            };
            shrink.shrink().await;

            let Shrinker {
                history, difference, ..
            } = shrink;
            return Err(Box::new(Failure {
                seed,
                steps: history.steps().len(),
                text: format!(
                    "engine and memory differ on seed {seed}, shortened to:\n{history}{difference}"
                ),
            }));
        }

        if seed % 1_000 == 999 {
            eprintln!("{} histories agree", seed + 1);
        }
    }
    Ok(())
}

/// The seeds in the variable `ESKER_MODEL_SEEDS`, or `default`. The variable has a number of seeds, a range such as
/// `2000..3000`, or `forever`.
///
/// # Panics
///
/// Panics if the variable has another value.
pub fn seeds(default: Range<u64>) -> Range<u64> {
    match env::var("ESKER_MODEL_SEEDS") {
        Ok(text) => parse(&text).unwrap_or_else(|| {
            panic!("ESKER_MODEL_SEEDS is {text:?}; expected a value such as 200, 0..200 or forever")
        }),
        Err(_) => default,
    }
}

fn parse(text: &str) -> Option<Range<u64>> {
    if text == "forever" {
        return Some(0..u64::MAX);
    }
    match text.split_once("..") {
        Some((from, to)) => Some(from.parse().ok()?..to.parse().ok()?),
        None => Some(0..text.parse().ok()?),
    }
}

/// Prints the seed of a history in which an engine panics.
struct PrintOnPanic(u64);

impl Drop for PrintOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("a panic in the history of seed {}", self.0);
        }
    }
}

/// Shortens a failing history: it removes and simplifies steps as long as the history still fails.
struct Shrinker<'r, H, R> {
    history: H,
    difference: String,
    run: &'r R,
    attempts: usize,
}

impl<H: History, R: Fn(H) -> Run, Run: Future<Output = Result<(), String>>> Shrinker<'_, H, R> {
    async fn shrink(&mut self) {
        loop {
            let before = self.size();
            self.leave_out().await;
            self.simplify().await;
            if self.size() == before || self.attempts >= MAX_SHRINK_ATTEMPTS {
                return;
            }
        }
    }

    fn size(&self) -> usize {
        self.history.steps().iter().map(|step| 1 + step.weight()).sum()
    }

    /// Removes runs of steps, from half of the history down to single steps.
    async fn leave_out(&mut self) {
        let mut chunk = self.history.steps().len().div_ceil(2);
        while chunk > 0 {
            let mut at = 0;
            while at < self.history.steps().len() {
                let mut shorter = self.history.clone();
                let end = (at + chunk).min(self.history.steps().len());
                shorter.steps_mut().drain(at..end);
                if !self.fails_too(shorter).await {
                    at += chunk;
                }
            }
            chunk /= 2;
        }
    }

    /// Simplifies each step.
    async fn simplify(&mut self) {
        for step in 0..self.history.steps().len() {
            let mut form = 0;
            while let Some(simpler) = self.history.steps()[step].simpler(form) {
                let mut shorter = self.history.clone();
                shorter.steps_mut()[step] = simpler;
                if !self.fails_too(shorter).await {
                    form += 1;
                }
            }
        }
    }

    /// Runs a shorter history, and keeps it if it fails too.
    async fn fails_too(&mut self, shorter: H) -> bool {
        self.attempts += 1;
        if self.attempts > MAX_SHRINK_ATTEMPTS {
            return false;
        }
        match (self.run)(shorter.clone()).await {
            Ok(()) => false,
            Err(difference) => {
                self.history = shorter;
                self.difference = difference;
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn seeds_are_a_number_a_range_or_forever() {
        assert_eq!(parse("200"), Some(0..200));
        assert_eq!(parse("17..18"), Some(17..18));
        assert_eq!(parse("forever"), Some(0..u64::MAX));
        assert_eq!(parse("-1"), None);
        assert_eq!(parse(""), None);
    }
}
