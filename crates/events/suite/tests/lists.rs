//! Checks of the suite's lists. As unit tests, they would compile the whole suite a second time.

#[test]
fn no_rule_is_left_out_of_the_suite() {
    let topics = [
        ("audiences", include_str!("../src/audiences.rs")),
        ("filters", include_str!("../src/filters.rs")),
        ("replies", include_str!("../src/replies.rs")),
        ("results", include_str!("../src/results.rs")),
        ("writing", include_str!("../src/writing.rs")),
        ("versions", include_str!("../src/versions.rs")),
        ("expiring", include_str!("../src/expiring.rs")),
        ("deleting", include_str!("../src/deleting.rs")),
        ("holding", include_str!("../src/holding.rs")),
        ("counting", include_str!("../src/counting.rs")),
        ("reconciling", include_str!("../src/reconciling.rs")),
        ("stats_and_budgets", include_str!("../src/stats_and_budgets.rs")),
        ("checking", include_str!("../src/checking.rs")),
        ("changes", include_str!("../src/changes.rs")),
        ("following", include_str!("../src/following.rs")),
        ("searching", include_str!("../src/searching.rs")),
        ("selecting", include_str!("../src/selecting.rs")),
        ("guarding", include_str!("../src/guarding.rs")),
        ("turns", include_str!("../src/turns.rs")),
    ];
    esker_testing::rules::all_are_listed(include_str!("../src/lib.rs"), &topics);
}
