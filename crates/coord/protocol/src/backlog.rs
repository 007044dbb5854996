//! Limits the memory that a program's requests take in Esker (WORK-80).
//!
//! A request is *charged* its size until it is answered, and then its answer is charged until that is written. Esker
//! reads no further line while the charges are at their limit.
//!
//! A program's thread may be unable to read while it writes. So nothing that waits for the program keeps a charge,
//! except for small answers. Large answers have no charge, and instead wait for room in the `WriteBuffer`.

use esker_coord_runtime::ByteBacklog;

/// Esker stops reading at this sum of charges. One more line can exceed it.
pub(super) const MAX_BACKLOG_BYTES: usize = 32 << 20;

/// The sum of a program's charges, in bytes.
pub(super) type RequestBacklog = ByteBacklog<MAX_BACKLOG_BYTES>;
