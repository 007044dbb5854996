use super::{OWNER, circle, group, key, keys, kinds, settings, with_fixed};
use crate::settings::{AccessLimit, Group, Rules, Settings};

/// The settings of a configuration without an operator, on a store that was served under `former`.
fn after(former: &Settings, edit: impl FnOnce(&mut Rules)) -> Settings {
    let mut settings = settings(|rules| {
        rules.operators.clear();
        edit(rules);
    });
    settings.inherit(former.read_limits());
    settings
}

fn members(settings: &Settings) -> Vec<u64> {
    let people = (1..=9).chain([OWNER]);
    people
        .filter(|person| settings.is_member(&key(*person)))
        .collect()
}

#[test]
fn relay_231_only_the_keys_that_could_read_and_write_stay_allowed_authors() {
    let former = settings(|rules| {
        rules.only_allowed_read = true;
        rules.lists.authors.allowed = keys(&[2, 3, 4]);
        rules.lists.authors.denied = keys(&[3]);
        let writers = Group {
            write_only: true,
            ..group(&[7], Some(true))
        };
        rules.groups = vec![
            group(&[4], Some(false)),
            group(&[5], Some(true)),
            group(&[6], None),
            writers,
            circle(1),
        ];
    });
    assert_eq!(members(&after(&former, |_| {})), [1, 2, 5, OWNER]);

    let denying = after(&former, |rules| rules.lists.authors.denied = keys(&[2]));
    assert_eq!(members(&denying), [1, 5, OWNER]);

    // A configuration that names a key, or that limits the readers itself, decides alone.
    assert_eq!(
        members(&after(&former, |rules| rules.operators = vec![key(9)])),
        [9]
    );
    let grouped = after(&former, |rules| rules.groups = vec![group(&[9], Some(true))]);
    assert_eq!(members(&grouped), [9]);
    assert!(grouped.limits_readers());
    assert!(members(&after(&former, |rules| rules.only_allowed_read = true)).is_empty());
}

#[test]
fn relay_231_a_limit_on_writers_stays_only_together_with_one_on_readers() {
    for (readers, writers, lifted, expected) in [
        (true, true, None, [true, true]),
        (true, false, None, [true, false]),
        (false, true, None, [false, false]),
        (true, true, Some(AccessLimit::Writers), [true, false]),
        (true, true, Some(AccessLimit::Readers), [false, false]),
    ] {
        let former = settings(|rules| {
            rules.only_allowed_read = readers;
            rules.lists.only_allowed = writers;
        });
        let next = after(&former, |rules| rules.lifted.extend(lifted));
        for settings in [&next, &after(&next, |_| {})] {
            let limits = [settings.limits_readers(), settings.limits_writers()];
            assert_eq!(limits, expected, "{readers} {writers} {lifted:?}");
        }
    }
}

#[test]
fn relay_231_unknown_rooms_stay_hidden_through_each_start_until_that_is_lifted() {
    let former = settings(|rules| rules.has_rooms = true);
    for (lifted, expected) in [
        (None, true),
        (Some(AccessLimit::Readers), true),
        (Some(AccessLimit::Rooms), false),
    ] {
        let next = after(&former, |rules| rules.lifted.extend(lifted));
        assert_eq!(next.hides_unknown_rooms(), expected, "{lifted:?}");
        assert_eq!(after(&next, |_| {}).hides_unknown_rooms(), expected, "{lifted:?}");
    }
}

#[test]
fn relay_231_a_new_list_of_readable_kinds_replaces_the_recorded_one() {
    let former = settings(|rules| rules.demands.read_kinds = kinds(&[0, 3]));
    let next = after(&former, |rules| rules.demands.read_kinds = kinds(&[1]));
    for settings in [&next, &after(&next, |_| {})] {
        assert_eq!(settings.rules.demands.read_kinds.to_vec(), [1]);
    }
}

#[test]
fn relay_231_each_limit_alone_is_worth_recording_and_applies_to_a_command() {
    use AccessLimit::{AppData, PrivateKinds, ReadKinds, ReadPolicy, Readers};
    let private = |kind| with_fixed(|fixed| fixed.private_kinds = kinds(&[kind]), |_| {});
    let with_policy = with_fixed(|fixed| fixed.has_read_policies = true, |_| {});
    let with_kinds = || settings(|rules| rules.demands.read_kinds = kinds(&[0]));

    for (former, kind, limit, is_recorded) in [
        (
            settings(|rules| rules.only_allowed_read = true),
            1,
            Some(Readers),
            true,
        ),
        (with_policy, 1, Some(ReadPolicy), true),
        (with_kinds(), 1, Some(ReadKinds), true),
        (with_kinds(), 0, None, true),
        (private(44), 44, Some(PrivateKinds), true),
        (private(44), 1, None, true),
        (private(30_078), 30_078, Some(AppData), true),
        (settings(|rules| rules.has_rooms = true), 1, None, true),
        (settings(|rules| rules.lists.only_allowed = true), 1, None, false),
        (private(4), 4, None, false),
        (private(21_059), 21_059, None, false),
    ] {
        assert_eq!(
            former.read_limits().exceeds_defaults(),
            is_recorded,
            "{kind} {limit:?}"
        );
        let limits: Vec<_> = after(&former, |_| {}).portable_limits_on(kind).collect();
        assert_eq!(limits, limit.as_slice(), "{kind}");
    }
}
