//! URLs as messages show them. Their logins, paths and queries often carry tokens (RELAY-41).

/// Returns only the scheme, host and port of a URL. The URL need not be valid. An ellipsis stands for a path or
/// a query.
pub fn url(url: &str) -> String {
    let scheme = url
        .find("://")
        .filter(|end| url[..*end].chars().all(char::is_alphanumeric));
    let (scheme, rest) = url.split_at(scheme.map_or(0, |end| end + "://".len()));
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // In `user:pass/word@host`, the login looks like a host with a port, and the rest like a path. Nothing
    // after the scheme is then safe to show.
    if rest.contains('@') && authority.contains(':') {
        return format!("{scheme}…");
    }

    let host = authority.rsplit('@').next().unwrap_or_default();
    match rest.len() {
        0 | 1 => format!("{scheme}{host}{rest}"),
        _ => format!("{scheme}{host}{}…", &rest[..1]),
    }
}

/// A text with each WebSocket URL shortened as by [`url`].
pub fn text(text: &str) -> String {
    let ends = |letter: char| letter.is_whitespace() || "`\"\\".contains(letter);
    let word = |word: &str| {
        let lower = word.to_ascii_lowercase();
        // Punctuation after a URL is not part of it.
        let end = word
            .trim_end_matches(ends)
            .trim_end_matches([':', ',', '\'', ')'])
            .len();
        match ["ws://", "wss://"]
            .iter()
            .filter_map(|scheme| lower.find(scheme))
            .min()
        {
            Some(start) => [&word[..start], &url(&word[start..end]), &word[end..]].concat(),
            None => word.to_owned(),
        }
    };
    text.split_inclusive(ends).map(word).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn relay_41_a_url_is_shown_without_its_login_path_and_query() {
        for (url, shown) in [
            ("ws://[::1]:7447/", "ws://[::1]:7447/"),
            ("wss://me:t0ken@r.example/t0ken?a=t0ken", "wss://r.example/…"),
            ("wss://t0ken@r.example#t0ken", "wss://r.example#…"),
            ("wss://me:t0/ken@r.example", "wss://…"),
            ("r.example?t0ken=ws://x", "r.example?…"),
        ] {
            assert_eq!(super::url(url), shown);
        }
    }
}
