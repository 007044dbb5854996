use esker_nostr::{Event, EventFields};

use super::{
    DAY, NOW, OWNER, allow, ban, circle, clear, event, grant, group, key, kinds, operator, settings,
};
use crate::settings::{CaseState, Effect, Keep, Record, RetentionDecision, Rules, Settings, Subject};

use crate::settings::retention_warnings;

fn keep(days: Option<u32>, of: &[u16], group: Option<&str>) -> Keep {
    Keep {
        days,
        kinds: kinds(of),
        group: group.map(str::to_owned),
    }
}

fn retention(settings: &Settings, event: &Event) -> RetentionDecision {
    settings.retention(event, event.owner(), NOW)
}

#[test]
fn relay_28_the_first_rule_decides_and_none_while_its_group_is_unknown() {
    let mut settings = settings(|rules| {
        rules.groups = vec![
            circle(1),
            crate::settings::Group {
                name: "others".into(),
                ..group(&[4], None)
            },
        ];
        rules.retention.rules = vec![
            keep(Some(1), &[7], None),
            keep(Some(60), &[], Some("friends")),
            keep(Some(30), &[], None),
        ];
    });

    let outdated = |rule, days| RetentionDecision::Outdated { rule, days };
    assert_eq!(
        retention(&settings, &event(3, 1, 99 * DAY, &[])),
        RetentionDecision::Kept
    );

    settings.follow(&[event(1, 3, 0, &[2])]);
    for (author, kind, age, expected) in [
        (2, 7, DAY, RetentionDecision::Kept),
        (2, 7, DAY + 1, outdated(0, 1)),
        (2, 1, 31 * DAY, RetentionDecision::Kept),
        (2, 1, 61 * DAY, outdated(1, 60)),
        (3, 1, 31 * DAY, outdated(2, 30)),
        (4, 1, 31 * DAY, outdated(2, 30)),
        (1, 3, 99 * DAY, RetentionDecision::Kept),
        (1, 1, 99 * DAY, outdated(1, 60)),
        (2, 3, 99 * DAY, RetentionDecision::Kept),
        (3, 5, 99 * DAY, RetentionDecision::Kept),
        (3, 62, 99 * DAY, RetentionDecision::Kept),
    ] {
        assert_eq!(
            retention(&settings, &event(author, kind, age, &[])),
            expected,
            "{author} {kind} {age}"
        );
    }
    assert_eq!(settings.longest_retention(), Some(60 * DAY));

    settings.configure(Rules {
        groups: Vec::new(),
        ..Rules::clone(&settings.rules)
    });
    assert_eq!(
        retention(&settings, &event(3, 1, 99 * DAY, &[])),
        RetentionDecision::Kept
    );
}

#[test]
fn relay_28_some_events_have_no_age_limit_unless_a_rule_is_for_all() {
    for rules in [
        vec![keep(Some(1), &[7], None)],
        vec![keep(Some(1), &[], Some("friends"))],
        vec![keep(None, &[0], None), keep(Some(1), &[], None)],
    ] {
        assert_eq!(
            settings(|all| all.retention.rules = rules).longest_retention(),
            None
        );
    }
}

#[test]
fn relay_28_only_a_rule_that_names_a_lasting_kind_removes_it() {
    for kind in [0, 3, 443, 7374, 7375, 7376, 9321, 10_002, 17_375, 30_023] {
        let old = event(2, kind, 99 * DAY, &[]);
        let decide = |rules| retention(&settings(|all| all.retention.rules = rules), &old);
        assert_eq!(decide(vec![keep(Some(30), &[], None)]), RetentionDecision::Kept);
        assert_eq!(
            decide(vec![keep(Some(60), &[kind], None), keep(Some(30), &[], None)]),
            RetentionDecision::Outdated { rule: 0, days: 60 }
        );
    }
}

#[test]
fn relay_28_a_rule_without_kinds_removes_the_neighbours_of_the_lasting_kinds() {
    let month = settings(|all| all.retention.rules = vec![keep(Some(30), &[], None)]);
    for kind in [442, 444, 7373, 7377, 9320, 9322, 9999, 40_000] {
        assert_eq!(
            retention(&month, &event(2, kind, 99 * DAY, &[])),
            RetentionDecision::Outdated { rule: 0, days: 30 },
            "{kind}"
        );
    }
}

#[test]
fn relay_28_a_group_needs_only_the_contact_lists_that_it_reads() {
    let mut settings = settings(|rules| {
        rules.groups = vec![circle(1)];
        rules.retention.rules = vec![keep(Some(1), &[3], None)];
    });
    settings.follow(&[event(1, 3, 0, &[2])]);
    assert_eq!(
        [1, 2].map(|author| retention(&settings, &event(author, 3, 99 * DAY, &[]))),
        [
            RetentionDecision::Kept,
            RetentionDecision::Outdated { rule: 0, days: 1 }
        ]
    );
}

#[test]
fn relay_35_a_case_lasts_from_a_ban_until_it_is_lifted() {
    let mut settings = settings(|_| {});
    let note = event(1, 1, 0, &[]);
    let case = settings.make(ban(Subject::Author, &key(1)));
    settings.make(ban(Subject::Author, &key(1)));
    assert_eq!(
        (retention(&settings, &note), settings.case_state(case)),
        (RetentionDecision::Hidden { case }, CaseState::Since(NOW))
    );
    assert_eq!(
        [event(1, 5, 0, &[]), event(2, 1, 0, &[])].map(|event| settings.ban_hiding(&event)),
        [None, None]
    );
    assert_eq!(
        settings.stored.pending,
        [(case, Effect::Hide(case))]
            .into_iter()
            .collect::<rpds::RedBlackTreeMapSync<_, _>>()
    );
    // The time for an undo begins when the events are hidden.
    settings.record(Record::Done {
        files: 0,
        change: case,
        events: 3,
        at: NOW + 5,
    });
    settings.record(Record::Done {
        files: 0,
        change: case,
        events: 0,
        at: 0,
    });
    assert_eq!(settings.case_state(case), CaseState::Since(NOW + 5));
    assert_eq!(settings.stored.history.get(case).unwrap().events, Some(3));

    let lifted = settings.make(allow(Subject::Author, &key(1)));
    assert_eq!(
        (retention(&settings, &note), settings.case_state(case)),
        (RetentionDecision::Kept, CaseState::Lifted)
    );
    let again = settings.make(ban(Subject::Event, &note.id()));
    assert_eq!(settings.case_state(again), CaseState::Since(NOW));
    let purged = settings.make(ban(Subject::Quarantine, &again));
    let effects = [
        (lifted, Effect::Restore(case)),
        (again, Effect::Hide(again)),
        (purged, Effect::Purge(again)),
    ];
    assert_eq!(
        (&settings.stored.pending, settings.case_state(again)),
        (&effects.into_iter().collect(), CaseState::Purged)
    );
}

#[test]
fn relay_32_only_an_admins_ban_hides_the_events_of_an_operator() {
    let mut settings = settings(|_| {}).with([grant(5, "moderator"), grant(6, "moderator")]);
    let note = event(6, 1, 0, &[]);
    let case = settings.make_as(operator(5), ban(Subject::Event, &note.id()));
    assert_eq!(settings.ban_hiding(&note), None);
    let demoted = settings
        .clone()
        .with([clear(Subject::Right, &format!("{} moderator", key(6)))]);
    assert!(demoted.ban_hiding(&note) == Some(case) && demoted.may_hide_more_than(&settings));
    let before = settings.clone();
    let second = settings.make_as(operator(OWNER), ban(Subject::Event, &note.id()));
    assert_eq!(
        (settings.ban_hiding(&note), settings.stored.pending[&second]),
        (Some(case), Effect::Hide(case))
    );
    assert!(!settings.may_hide_more_than(&before));

    // Nobody locks out an operator of the configuration.
    let case = settings.make(ban(Subject::Author, &key(7)));
    let mut rules = Rules::clone(&settings.rules);
    rules.info.pubkey = key(7).to_string();
    settings.configure(rules);
    assert_eq!(
        (
            settings.ban_hiding(&event(7, 1, 0, &[])),
            settings.case_state(case)
        ),
        (None, CaseState::Lifted)
    );
    assert!(settings.may_hide_more_than(&before));
}

#[test]
fn relay_28_a_rule_that_keeps_applies_through_any_membership() {
    let named = |name: &str, people: &[u64]| crate::settings::Group {
        name: name.into(),
        ..group(people, None)
    };
    let settings = settings(|rules| {
        rules.groups = vec![
            named("friends", &[1, 2, 3]),
            named("me", &[1]),
            named("noisy", &[2, 4]),
        ];
        rules.retention.rules = vec![
            keep(Some(1), &[7], None),
            keep(Some(10), &[], Some("noisy")),
            keep(Some(60), &[], Some("friends")),
            keep(None, &[], Some("me")),
            keep(Some(30), &[], None),
        ];
    });

    let days = |(author, kind)| match retention(&settings, &event(author, kind, 999 * DAY, &[])) {
        RetentionDecision::Outdated { days, .. } => Some(days),
        _ => None,
    };
    let asked = [(1, 1), (1, 7), (2, 1), (3, 1), (4, 1), (5, 1)];
    assert_eq!(
        asked.map(days),
        [None, Some(1), Some(60), Some(60), Some(10), Some(30)]
    );
    assert_eq!(retention_warnings(&settings.rules.retention), []);
}

#[test]
fn relay_96_a_setting_that_is_almost_certainly_a_mistake_warns_and_removes_nothing() {
    for (bytes, limit) in [(20, None), (1023, None), (1024, Some(1024))] {
        let settings = settings(|rules| rules.retention.max_bytes = Some(bytes));
        let warnings = retention_warnings(&settings.rules.retention).len();
        assert_eq!(
            (settings.size_limit(), warnings),
            (limit, usize::from(limit.is_none()))
        );
    }

    for (first, second, is_mistake) in [
        (keep(Some(30), &[], None), keep(None, &[], Some("friends")), true),
        (keep(Some(30), &[1, 7], None), keep(Some(90), &[1], None), true),
        (keep(Some(30), &[1], None), keep(Some(90), &[1, 7], None), false),
        (keep(Some(30), &[], Some("friends")), keep(None, &[], None), false),
        (keep(Some(30), &[], None), keep(Some(30), &[1], None), false),
    ] {
        let settings = settings(|rules| {
            rules.groups = vec![group(&[1], None)];
            rules.retention.rules = vec![first, second];
        });

        let is_kept = retention(&settings, &event(1, 1, 40 * DAY, &[])) == RetentionDecision::Kept;
        let warnings = retention_warnings(&settings.rules.retention).len();
        assert_eq!((is_kept, warnings), (is_mistake, usize::from(is_mistake)));
    }
}
