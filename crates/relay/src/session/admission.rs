//! The admission of filters: limits, the program that decides about reading (RELAY-31), and private events.

use std::collections::HashMap;

use esker_nostr::Filter;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Session, filters};
use crate::policy::Reading;

/// The answers that are remembered for a connection.
const REMEMBERED: usize = 100;

/// The program's answers to the filters of one connection, with the time until which each holds.
#[derive(Default)]
pub(super) struct Answers(Mutex<HashMap<String, (Instant, Reading)>>);

impl Answers {
    fn get(&self, asked: &str) -> Option<Reading> {
        let answers = self.0.lock();
        let (until, answer) = answers.get(asked)?;
        (Instant::now() < *until).then(|| answer.clone())
    }

    fn keep(&self, asked: String, answer: Reading) {
        let Some(time) = answer.holds_for else { return };
        let mut answers = self.0.lock();
        if answers.len() >= REMEMBERED {
            answers.clear();
        }
        answers.insert(asked, (Instant::now() + time, answer));
    }

    /// Forgets all. Another key of the client may change them.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl Session {
    /// Checks the filters of a request, and leaves out what this client may not read. The error is the reason for a refusal.
    pub(super) async fn admit(&self, filters: &mut Vec<Filter>) -> Result<(), String> {
        filters::check(filters, &self.relay.limits, &self.relay.demands)?;
        if let Some(program) = &self.relay.read_plugin {
            let asked: Vec<_> = filters.iter().map(ToString::to_string).collect();
            let asked = asked.join(",");
            let answer = match self.answers.get(&asked) {
                Some(answer) => answer,
                None => {
                    let answer = program.ask_to_read(&self.client, &asked).await;
                    self.answers.keep(asked, answer.clone());
                    answer
                }
            };
            if let Some(narrowed) = answer.filters? {
                *filters = narrowed;
            }
        }
        self.restrict(filters)
    }
}
