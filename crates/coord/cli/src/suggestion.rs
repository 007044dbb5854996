//! Suggestions for mistyped names.

/// Returns the valid name with the smallest edit distance from a mistyped one. The distance may be at most one plus a
/// third of the valid name's length. Of equally near names, one that completes the text wins: `allow` means `allowed`,
/// not `all`.
pub fn nearest(name: &str, valid: impl Iterator<Item = String>) -> Option<String> {
    valid
        .map(|candidate| (strsim::damerau_levenshtein(name, &candidate), candidate))
        .filter(|(distance, candidate)| *distance <= 1 + candidate.len() / 3)
        .min_by_key(|(distance, candidate)| (*distance, !candidate.starts_with(name), candidate.clone()))
        .map(|(_, candidate)| candidate)
}

/// The end of an error message about an unknown name; empty without a suggestion.
pub fn did_you_mean(suggestion: Option<String>) -> String {
    suggestion.map_or_else(String::new, |name| format!("; did you mean `{name}`?"))
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn a_completion_wins_over_an_equally_near_name() {
        let valid = || ["all", "allowed"].map(str::to_owned).into_iter();
        assert_eq!(nearest("allow", valid()).as_deref(), Some("allowed"));
        assert_eq!(nearest("al", valid()).as_deref(), Some("all"));
        assert_eq!(nearest("nobody", valid()), None);
    }
}
