//! The runtime on which the index works when its caller has none to offer.

use std::{
    future::pending,
    sync::{Mutex, PoisonError},
    thread,
};

use esker_events_api::Error;
use tokio::runtime::{Builder, Handle};

use crate::failed;

/// Returns the caller's runtime, or the [`background`] runtime on a thread without one.
pub(crate) fn current() -> Result<Handle, Error> {
    Handle::try_current().or_else(|_| background())
}

/// Returns a runtime with one thread, which all indexes of the process share. The first call starts it.
pub(crate) fn background() -> Result<Handle, Error> {
    static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);

    let mut started = RUNTIME.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*started {
        return Ok(handle.clone());
    }

    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("esker-search".to_owned())
        .spawn(move || runtime.block_on(pending::<()>()))
        .map_err(failed)?;
    Ok(started.insert(handle).clone())
}
