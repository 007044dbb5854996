//! Keys that keep working although another key replaces them (REL-02).

use super::{
    Config,
    values::{Setting, Values},
};

/// Each deprecated key, with the key that replaces it.
const REPLACED: [(&str, &str); 2] = [
    ("sqlite.reader_cache_kib", "memory_mib"),
    ("sqlite.writer_cache_kib", "memory_mib"),
];

impl Config {
    /// Logs a warning for each deprecated key that differs from its default.
    pub(crate) fn warn_of_deprecated_keys(&self) {
        let defaults = Values::defaults();
        for (key, successor) in REPLACED {
            let Setting { value, origin } = self.values.setting(key);
            if *value != defaults.setting(key).value {
                tracing::warn!("{origin}: `{key}` is deprecated; it still applies, but prefer `{successor}`");
            }
        }
    }
}
