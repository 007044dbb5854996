//! The oldest SQLite library that is accepted (CX-09).

use crate::Error;

/// Version 3.51.3. Older ones can lose or corrupt pages when a write meets a checkpoint that restarts the log.
const OLDEST: i32 = 3_051_003;

/// Refuses a library that is too old. `version` is the result of `sqlite3_libversion_number`.
pub(crate) fn check(version: i32) -> Result<(), Error> {
    if version >= OLDEST {
        return Ok(());
    }
    Err(Error::Library {
        found: dotted(version),
        needed: dotted(OLDEST),
    })
}

/// Formats a version number such as 3051003 as `3.51.3`.
fn dotted(version: i32) -> String {
    format!(
        "{}.{}.{}",
        version / 1_000_000,
        version / 1_000 % 1_000,
        version % 1_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_09_a_library_that_is_too_old_is_refused() {
        assert!(check(3_051_003).is_ok());
        assert!(check(3_054_001).is_ok());
        assert!(check(4_000_000).is_ok());
        let error = check(3_051_002).unwrap_err();
        assert_eq!(
            error.to_string(),
            "SQLite 3.51.2 can corrupt the write-ahead log; 3.51.3 or newer is required"
        );
        assert!(check(3_050_007).is_err());
    }

    #[test]
    fn cx_09_the_library_in_use_is_accepted() {
        check(rusqlite::version_number()).unwrap();
    }
}
