//! The log of a test's process.

use std::{
    io,
    sync::{Arc, Mutex},
};

use tracing_subscriber::{filter::LevelFilter, util::SubscriberInitExt};

/// The lines that the process has logged.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Collects what every thread of the process logs from now on. A process can do this once, so such a test is alone in
    /// its file.
    pub fn collect() -> Self {
        let log = Self::default();
        log.subscriber().init();
        log
    }

    /// Collects what this thread logs until the second value is dropped.
    pub fn of_thread() -> (Self, impl Sized) {
        // While a process has only one subscriber, tracing disables each log statement that another thread reaches first.
        let second_subscriber = tracing_subscriber::fmt()
            .with_max_level(LevelFilter::OFF)
            .set_default();

        let log = Self::default();
        let collecting = log.subscriber().set_default();
        (log, (collecting, second_subscriber))
    }

    fn subscriber(&self) -> impl SubscriberInitExt + use<> {
        let writer = self.clone();
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish()
    }

    /// The lines so far.
    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
