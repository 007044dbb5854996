//! Keeps two calls of one run from using the same step name.

use crate::{
    Name,
    worker::{attempt::Attempt, error::JobError},
};

impl Attempt {
    /// Reserves a step's name for one call. Fails if another call of this run has the name.
    pub(in crate::workflows) fn reserve(&self, name: &Name) -> Result<NameReservation<'_>, JobError> {
        self.replay().reserve(name)?;
        Ok(NameReservation {
            attempt: self,
            name: Some(name.clone()),
        })
    }

    /// Reserves the first of the names `name`, `name#2`, … that is free, and returns it.
    pub(in crate::workflows) fn reserve_next(&self, name: &str) -> (Name, NameReservation<'_>) {
        let name = self.replay().reserve_next(name);
        let reserved = NameReservation {
            attempt: self,
            name: Some(name.clone()),
        };
        (name, reserved)
    }
}

/// The step name that a running call has reserved. It is free again if the call fails or is dropped, so that the
/// handler can try once more.
pub(in crate::workflows) struct NameReservation<'a> {
    attempt: &'a Attempt,
    name: Option<Name>,
}

impl NameReservation<'_> {
    /// Keeps the name reserved for the rest of the run, because its call has got a value.
    pub(in crate::workflows) fn keep(mut self) {
        self.name = None;
    }
}

impl Drop for NameReservation<'_> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            self.attempt.replay().free(name);
        }
    }
}
