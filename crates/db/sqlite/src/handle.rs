//! The handle's threads: started by the open, ended when the last user of the handle is dropped.

use std::{
    path::PathBuf,
    process,
    sync::{Arc, Mutex, PoisonError},
    thread::JoinHandle,
};

use esker_db_api::may_block;
use tokio::sync::watch;

use crate::{
    Error, Options, Schema, Synchronous,
    connection::open_reader,
    flusher::Flusher,
    open::{self, OpenedFile},
    read_only::TemporaryCopy,
    readers::Reader,
    requests::Request,
    shared::Shared,
    stats::Counters,
    writer::{IdleWriter, Writer},
};

/// The part of a [`Database`](crate::Database) that its clones and held transactions share.
pub(crate) struct Handle {
    /// The state that the threads use too. They hold only this, so they do not keep the handle open.
    pub(crate) shared: Arc<Shared>,
    /// The process that opened the file.
    process: u32,
    /// This channel closes when the writer ends, which it does after all other threads.
    writer_ended: watch::Receiver<()>,
    idle_writer: Arc<IdleWriter>,
    /// The writer's thread, until `close` joins it.
    writer: Mutex<Option<JoinHandle<()>>>,
    /// Set if the file is a temporary copy of a backup, which is opened so that the backup stays unchanged. This
    /// reference keeps the copy from being removed.
    backup_copy: Mutex<Option<Arc<TemporaryCopy>>>,
}

impl Handle {
    /// Opens the file at this absolute path and starts the threads.
    pub(crate) fn open(path: PathBuf, options: Options, schemas: &[Schema]) -> Result<Self, Error> {
        let counters = Arc::new(Counters::default());
        let OpenedFile {
            writer,
            location,
            files,
        } = open::open(path, &options, schemas, &counters)?;
        let shared = Arc::new(Shared::new(location, files, options, counters));
        let (ending, writer_ended) = watch::channel(());
        // The handle exists before its threads, so that its drop ends the running ones if another cannot
        // start.
        let handle = Self {
            shared: shared.clone(),
            process: process::id(),
            writer_ended,
            idle_writer: Arc::default(),
            writer: Mutex::new(None),
            backup_copy: Mutex::new(None),
        };

        let mut readers = Vec::with_capacity(shared.options.readers);
        for n in 0..shared.options.readers {
            let reader = open_reader(&shared.location, &shared.options)?;
            shared.readers.add(Reader::new(reader, &shared.options)?);
            let of_reader = shared.clone();
            let serve = move || of_reader.readers.run_queue(&of_reader);
            readers.push(shared.spawn(format!("esker-reader-{n}"), serve)?);
        }

        let flusher = match shared.options.synchronous {
            // A read-only handle flushes the commits of other processes for its readers, if there is a log.
            Synchronous::Full if shared.options.read_only => Flusher::start(&shared).ok(),
            Synchronous::Full => Some(Flusher::start(&shared)?),
            Synchronous::Normal => None,
        };

        let writer = Box::new(Writer::new(shared.clone(), writer, readers, flusher, ending));
        let idle_writer = Arc::clone(&handle.idle_writer);
        let thread = shared.spawn("esker-writer".to_owned(), move || writer.run(&idle_writer))?;
        handle.set_writer(Some(thread));
        Ok(handle)
    }

    /// Queues a request for the writer, when there is capacity. A caller that may block runs a lone write itself.
    pub(crate) async fn submit(&self, request: Request) -> Result<(), Error> {
        self.check_process()?;
        let request = match request {
            Request::Write(write) if may_block() => match self.idle_writer.write_here(write) {
                Ok(()) => return Ok(()),
                Err(write) => Request::Write(write),
            },
            request => request,
        };
        self.shared.writes.push(request).await.map_err(|_| Error::Closed)
    }

    /// Refuses calls in a fork of the process, which has neither the threads nor the locks. The fork must not
    /// close the handle either: it shares the descriptor that stops the watcher.
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        if self.process == process::id() {
            Ok(())
        } else {
            Err(Error::Forked)
        }
    }

    /// Refuses new work, and waits until all threads have ended.
    pub(crate) async fn close(&self) {
        if self.check_process().is_err() {
            return;
        }
        self.shared.close();
        self.closed().await;
        if let Some(writer) = self.set_writer(None) {
            // The writer's work is done, so its thread ends at once.
            drop(writer.join());
        }
        self.set_copy(None);
    }

    /// Resolves when the writer has ended.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut writer_ended = self.writer_ended.clone();
        async move { while writer_ended.changed().await.is_ok() {} }
    }

    pub(crate) fn set_copy(&self, backup_copy: Option<Arc<TemporaryCopy>>) {
        *self.backup_copy.lock().unwrap_or_else(PoisonError::into_inner) = backup_copy;
    }

    /// Replaces the writer's thread, and returns the former one.
    fn set_writer(&self, thread: Option<JoinHandle<()>>) -> Option<JoinHandle<()>> {
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *writer, thread)
    }

    /// Makes every call believe that it runs in a fork.
    #[cfg(test)]
    pub(crate) fn pretend_fork(&mut self) {
        self.process += 1;
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.check_process().is_ok() {
            self.shared.close();
        }
    }
}
