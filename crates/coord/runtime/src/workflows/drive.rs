//! Polls a handler, so that its concurrent steps continue in a repeatable order and its job sleeps while it only waits.

use std::{
    future::{pending, poll_fn},
    pin::{Pin, pin},
    time::Duration,
};

use super::replay::sequencer::{Driver, Suspension};
use crate::{Attempt, JobError};

impl Attempt {
    /// Polls the handler through the sequencer. If the job is suspended, this never resolves: `interrupted` resolves
    /// instead, and the worker drops this future.
    pub(crate) async fn drive(
        &self,
        handler: Pin<&mut impl Future<Output = Result<(), JobError>>>,
    ) -> Result<(), JobError> {
        let mut handler = pin!(async {
            match handler.await {
                Ok(()) => self.admit_completion().await,
                Err(error) => Err(Box::pin(self.prepare_redrive(error)).await),
            }
        });
        let mut driver = Driver::new(
            &self.sequencer,
            Duration::from_secs(self.options.visibility_timeout_s.unsigned_abs()),
        );
        let driving = poll_fn(|cx| driver.poll(handler.as_mut(), cx));
        match self.as_current(driving).await {
            Ok(result) => return result,
            Err(Suspension::Sleep {
                steps,
                drops_other_work,
            }) => match self.sleep_under_lock() {
                Some(error) => self.abort(error),
                None => self.fall_asleep(steps, drops_other_work),
            },
            Err(Suspension::Depart(departure)) => {
                self.abort(Box::pin(self.error_of_departure(departure)).await);
            }
        }
        pending().await
    }
}
