//! An answer of the store that is repeated for a second, however many clients ask.

use std::time::Duration;

use tokio::{sync::Mutex, time::Instant};

const VALID: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Cached<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Cached<T> {
    /// `ask` gets the previous answer.
    pub(super) async fn get<F: Future<Output = T>>(&self, ask: impl FnOnce(Option<T>) -> F) -> T {
        let mut last = self.0.lock().await;
        if let Some((_, answer)) = last.as_ref().filter(|(time, _)| time.elapsed() < VALID) {
            return answer.clone();
        }
        let answer = ask(last.clone().map(|(_, answer)| answer)).await;
        last.insert((Instant::now(), answer)).1.clone()
    }
}
