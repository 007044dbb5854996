//! The batches that run without a savepoint, because they would take quadratic time in one (CX-18).

use esker_coord_api::{CheckedJob, Claim};

const MAX_KEYS_IN_SAVEPOINT: usize = 100;
const MAX_ACKS_IN_SAVEPOINT: usize = 1000;

pub(crate) fn is_large_enqueue(jobs: &[CheckedJob]) -> bool {
    jobs.iter().filter(|job| job.keys.unique().is_some()).count() > MAX_KEYS_IN_SAVEPOINT
}

pub(crate) fn is_large_ack(claims: &[Claim]) -> bool {
    claims.len() > MAX_ACKS_IN_SAVEPOINT
}
