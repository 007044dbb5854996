//! The error for an unknown name, with the nearest names that exist.

use crate::{output::printable, suggestion::nearest};

/// The error for a name that the store does not have. `kind` is a noun such as "queue" or "stream".
#[derive(Debug, thiserror::Error)]
#[error("no {kind} `{}` in the store; {existing}", printable(.name))]
pub(crate) struct UnknownName {
    kind: &'static str,
    name: String,
    /// The end of the message: a similar name, or a list of the names that exist.
    existing: String,
}

/// Finds the item with this name among all items of a kind.
pub(crate) fn find<T>(
    kind: &'static str,
    name: &str,
    mut items: Vec<T>,
    name_of: impl Fn(&T) -> &str,
) -> Result<T, UnknownName> {
    match items.iter().position(|item| name_of(item) == name) {
        Some(index) => Ok(items.swap_remove(index)),
        None => Err(UnknownName {
            kind,
            name: name.to_owned(),
            existing: describe_existing(kind, name, &items.iter().map(name_of).collect::<Vec<_>>()),
        }),
    }
}

/// The largest number of names that an error lists.
const LISTED: usize = 10;

/// The end of the error: a similar name if there is one, and otherwise the first names.
fn describe_existing(kind: &str, name: &str, names: &[&str]) -> String {
    // The user may have named an outbox. Its queue's name is a prefix, a colon and that name.
    let of_outbox = names
        .iter()
        .find(|existing| {
            existing
                .strip_suffix(name)
                .is_some_and(|rest| rest.ends_with(':'))
        })
        .map(|&existing| existing.to_owned());
    if let Some(near) = of_outbox.or_else(|| nearest(name, names.iter().map(|&name| name.to_owned()))) {
        return format!("did you mean `{}`?", printable(&near));
    }

    let listed = names.iter().take(LISTED);
    let listed: Vec<String> = listed.map(|name| format!("`{}`", printable(name))).collect();
    match names.len() {
        0 => format!("there are no {kind}s"),
        1 => format!("the only one is {}", listed[0]),
        all if all <= LISTED => format!("available: {}", listed.join(", ")),
        all => format!("available: {} and {} more", listed.join(", "), all - LISTED),
    }
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn the_error_for_an_unknown_name_suggests_or_lists_existing_ones() {
        let found = |name: &str, names: &[&str]| {
            let names = names.iter().map(|&name| name.to_owned()).collect();
            find("queue", name, names, String::as_str).map_err(|unknown| unknown.to_string())
        };
        assert_eq!(found("mails", &["work", "mails"]), Ok("mails".into()));
        let unknown = |rest: &str| Err(format!("no queue `mials` in the store; {rest}"));
        assert_eq!(
            found("mials", &["mails", "work"]),
            unknown("did you mean `mails`?")
        );
        assert_eq!(
            found("mials", &["box:mials", "mail"]),
            unknown("did you mean `box:mials`?")
        );
        assert_eq!(found("mials", &[]), unknown("there are no queues"));
        assert_eq!(found("mials", &["work"]), unknown("the only one is `work`"));
        assert_eq!(
            found("mials", &["work", "play"]),
            unknown("available: `work`, `play`")
        );
        let many: Vec<String> = (10..23).map(|n| format!("work-{n}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        let error = found("mials", &many).unwrap_err();
        assert!(
            error.contains("`work-10`, ") && error.ends_with(", `work-19` and 3 more"),
            "{error}"
        );
    }
}
