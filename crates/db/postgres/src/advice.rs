//! Commands that errors and `doctor` advise (DB-37).

/// The advice for tables that are missing or out of date.
pub const MIGRATE_ADVICE: &str = "run `esker migrate --store OWNER_URL`, with this store's URL for a role \
    that may create and change its tables; add `--grant ROLE` if another role uses them, and `--events` for \
    an event store";

/// Returns the advice for a role that lacks rights on the tables.
pub fn grant_advice(role: &str) -> String {
    format!(
        "run `esker migrate --store OWNER_URL --grant {}`, with this store's URL for the owner of its tables",
        shell_word(role)
    )
}

/// Quotes a text for a shell, if it needs that.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-".contains(letter);
    if text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
