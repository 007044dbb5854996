use esker_nostr::{Event, EventFields, PublicKey, testing::unsigned};
use serde_json::json;

use super::{NOW, OWNER, allow, ban, circle, event, group, key, keys, kinds, set, settings, with_fixed};
use crate::settings::{Group, Keep, Kinds, Rules, Settings, Subject, WriteRequest};

/// The refusal of an event from a client with these keys, or nothing.
fn refusal(settings: &Settings, people: Option<&[u64]>, event: &Event) -> String {
    let keys: Option<Vec<PublicKey>> = people.map(|people| people.iter().copied().map(key).collect());
    let ask = |is_verified| {
        settings.may_write(&WriteRequest {
            event,
            keys: keys.as_deref(),
            is_verified,
            now: NOW,
        })
    };
    ask(false)
        .and_then(|()| ask(true))
        .err()
        .map_or_default(|(_, reason)| reason.to_string())
}

fn prefix(settings: &Settings, people: &[u64], event: &Event) -> String {
    refusal(settings, Some(people), event)
        .split(':')
        .next()
        .unwrap()
        .to_owned()
}

fn takes(settings: &Settings, event: &Event) -> bool {
    prefix(settings, &[], event).is_empty()
}

fn writers<const N: usize>(settings: &Settings, people: [u64; N]) -> [bool; N] {
    people.map(|person| takes(settings, &event(person, 1, 0, &[])))
}

#[test]
fn relay_25_lists_decide_by_owner_and_kind() {
    let authors = |allowed: &[u64], denied: &[u64]| {
        settings(|rules| {
            (rules.lists.authors.allowed, rules.lists.authors.denied) = (keys(allowed), keys(denied));
        })
    };
    assert_eq!(
        writers(&authors(&[], &[2, OWNER]), [1, 2, OWNER]),
        [true, false, true]
    );
    assert_eq!(
        writers(&authors(&[1, 2], &[2]), [1, 2, 3, OWNER]),
        [true, false, false, true]
    );

    for kind in [1059, 21_059] {
        let wrap = event(9, kind, 0, &[3]);
        let taken =
            [authors(&[3], &[]), authors(&[], &[3]), authors(&[3], &[9])].map(|lists| takes(&lists, &wrap));
        assert_eq!(taken, [true, false, false]);
    }

    let of_kinds = |allowed: &[u16], denied: &[u16], changes: &[_]| {
        let lists = settings(|rules| {
            (rules.lists.kinds.allowed, rules.lists.kinds.denied) = (kinds(allowed), kinds(denied));
        });
        let lists = lists.with(changes.to_vec());
        (
            [1, 6, 7].map(|kind| takes(&lists, &event(1, kind, 0, &[]))),
            lists.kinds(),
        )
    };
    assert_eq!(
        of_kinds(&[1, 7], &[7], &[]),
        ([true, false, false], Kinds::Only(vec![1]))
    );
    assert_eq!(
        of_kinds(&[], &[7], &[]),
        ([true, true, false], Kinds::AllExcept(vec![7]))
    );
    assert_eq!(
        of_kinds(&[], &[], &[ban(Subject::Kind, &6)]).1,
        Kinds::AllExcept(vec![6])
    );
    let changes = [allow(Subject::Kind, &6), ban(Subject::Kind, &1)];
    assert_eq!(
        of_kinds(&[1], &[6], &changes),
        ([false, true, false], Kinds::Only(vec![6]))
    );
}

#[test]
fn relay_220_a_group_that_may_only_write_gains_no_other_right() {
    let family = settings(|rules| {
        rules.only_allowed_read = true;
        rules.accept_replies = true;
        rules.lists.authors.allowed = keys(&[1]);
        rules.lists.authors.denied = keys(&[3]);
        rules.groups = vec![group(&[1, 2, 3, 4, 5, OWNER], Some(true))];
        rules.groups[0].write_only = true;
    });
    let family = family.with([ban(Subject::Author, &key(4)), allow(Subject::Author, &key(5))]);

    let people = [1, 2, 3, 4, 5, 6, OWNER];
    assert_eq!(
        writers(&family, people),
        [true, true, false, false, true, false, true]
    );
    let members = [true, false, false, false, true, false, true];
    assert_eq!(
        people.map(|person| family.may_read(&[key(person)], &[]).is_ok()),
        members
    );
    assert_eq!(people.map(|person| family.is_member(&key(person))), members);

    // Nobody writes in its name: not by a tag, a gift wrap or a one-time key.
    for (person, expected) in [(1, ""), (2, "blocked")] {
        assert_eq!(prefix(&family, &[6], &event(6, 1, 0, &[person])), expected);
        assert_eq!(prefix(&family, &[6], &event(6, 1059, 0, &[person])), expected);
        assert_eq!(prefix(&family, &[6], &event(6, 21_059, 0, &[person])), expected);
        assert_eq!(prefix(&family, &[person], &event(6, 445, 0, &[])), expected);
    }
}

#[test]
fn relay_220_a_group_trusts_the_keys_that_it_names_and_their_follows_only_on_request() {
    for trust_follows in [false, true] {
        let mut friends = settings(|rules| {
            rules.lists.only_allowed = true;
            rules.lists.authors.denied = keys(&[4]);
            rules.groups = vec![Group {
                authors: keys(&[3]),
                trust_follows,
                ..circle(1)
            }];
        });
        friends.follow(&[event(1, 3, 0, &[2, 4])]);

        let people = [1, 2, 3, 4, 5];
        assert_eq!(
            writers(&friends, people),
            [true, true, true, trust_follows, false]
        );
        assert_eq!(
            people.map(|person| friends.is_member(&key(person))),
            [true, trust_follows, true, trust_follows, false]
        );
    }
}

#[test]
fn relay_220_a_later_group_makes_a_follow_an_allowed_author_only_if_it_allows_its_keys() {
    for (writes, write_only, expected) in [
        (Some(true), false, true),
        (Some(true), true, false),
        (Some(false), false, false),
        (None, false, false),
    ] {
        let mut friends = settings(|rules| {
            rules.groups = vec![circle(1), group(&[2], writes)];
            rules.groups[0].trust_follows = false;
            rules.groups[1].write_only = write_only;
        });
        friends.follow(&[event(1, 3, 0, &[2])]);
        assert_eq!(friends.is_member(&key(2)), expected, "{writes:?}, {write_only}");
    }
}

#[test]
fn relay_99_zero_stands_for_the_usual_limits_of_strangers_only_if_writers_are_limited() {
    for (only_allowed, rate, budget, expected) in [
        (true, 0, 0, (30, 20 << 20)),
        (true, 7, 0, (7, 20 << 20)),
        (true, 0, 900, (30, 900)),
        (false, 0, 0, (0, 0)),
        (false, 7, 900, (7, 900)),
    ] {
        let limited = settings(|rules| {
            rules.lists.only_allowed = only_allowed;
            rules.stranger_events_per_minute = rate;
            rules.stranger_daily_bytes = budget;
        });
        assert_eq!((limited.stranger_rate(), limited.stranger_budget()), expected);
    }
}

#[test]
fn relay_220_only_writing_overrides_the_other_setting_of_a_group() {
    for writes in [None, Some(true), Some(false)] {
        let family = settings(|rules| {
            rules.lists.authors.allowed = keys(&[1]);
            rules.groups = vec![group(&[1, 2], writes)];
            rules.groups[0].write_only = true;
        });
        assert_eq!(writers(&family, [1, 2, 3]), [true, true, false], "{writes:?}");
        assert_eq!([1, 2].map(|person| family.is_member(&key(person))), [true, false]);
    }
}

#[test]
fn relay_220_only_writing_does_not_spread_to_a_group_of_the_same_name() {
    let family = settings(|rules| {
        rules.groups = vec![group(&[1], None), group(&[2], Some(true))];
        rules.groups[0].write_only = true;
    });
    assert_eq!([1, 2].map(|person| family.is_member(&key(person))), [false, true]);
}

#[test]
fn relay_206_a_group_message_needs_a_members_connection_and_passes_every_other_check() {
    let closed = settings(|rules| {
        rules.accept_group_messages = true;
        rules.lists.authors.allowed = keys(&[1]);
        rules.groups = vec![group(&[2], None)];
        rules.groups[0].write_only = true;
    });
    let message = event(9, 445, 0, &[]);

    for (senders, expected) in [([1, 3], ""), ([3, 1], ""), ([2, 3], "blocked")] {
        assert_eq!(prefix(&closed, &senders, &message), expected, "{senders:?}");
    }
    // A mirror has no client that could authenticate.
    assert!(refusal(&closed, None, &message).starts_with("blocked:"));

    for change in [
        ban(Subject::Author, &key(1)),
        ban(Subject::Author, &key(9)),
        ban(Subject::Event, &message.id()),
        ban(Subject::Kind, &445),
    ] {
        let banning = closed.clone().with([change.clone()]);
        assert_eq!(prefix(&banning, &[1], &message), "blocked", "{change:?}");
    }

    // Where everybody may write, the setting demands nothing.
    assert!(takes(
        &settings(|rules| rules.accept_group_messages = true),
        &message
    ));
}

#[test]
fn relay_27_operators_decide_before_groups_and_groups_before_lists() {
    let mut settings = settings(|rules| {
        rules.lists.authors.allowed = keys(&[4, 5]);
        rules.lists.authors.denied = keys(&[2]);
        rules.groups = vec![circle(2), group(&[4, 6, 7], Some(false))];
    });
    assert_eq!(writers(&settings, [1, 2, 3]), [true, false, false]);

    let lists = [event(1, 3, 0, &[2]), event(2, 3, 0, &[3, 1])];
    assert!(settings.follow(&lists) && !settings.follow(&lists));
    assert_eq!(
        writers(&settings, [2, 3, 4, 5, 6, 8]),
        [true, true, false, true, false, false]
    );
    assert_eq!(
        [1, 2, 3, 4].map(|person| settings.reads_list_of(&key(person))),
        [true, true, false, false]
    );
    assert!(settings.has_read(&lists[1].id()) && !settings.has_read(&event(3, 3, 0, &[]).id()));

    let changes = [
        ban(Subject::Author, &key(2)),
        allow(Subject::Author, &key(7)),
        set(Subject::Relay, "writers", "all"),
    ];
    assert_eq!(
        writers(&settings.with(changes), [2, 6, 7, 8]),
        [false, false, true, true]
    );
}

#[test]
fn relay_30_a_group_keeps_its_members_while_its_circle_is_the_same() {
    let mut settings = settings(|rules| (rules.lists.only_allowed, rules.groups) = (true, vec![circle(1)]));
    settings.follow(&[event(1, 3, 0, &[2])]);
    for (group, is_kept) in [
        (
            Group {
                name: "family".into(),
                ..circle(1)
            },
            true,
        ),
        (circle(2), false),
    ] {
        settings.configure(Rules {
            groups: vec![group],
            ..Rules::clone(&settings.rules)
        });
        assert_eq!(writers(&settings, [2]), [is_kept]);
    }
    // The relay's own events, such as a mirror brings back, are no stranger's.
    settings.own_key = Some(key(9));
    assert_eq!(writers(&settings, [8, 9]), [false, true]);
}

#[test]
fn relay_27_a_group_has_its_own_kinds_and_limits() {
    let own = Group {
        kinds: kinds(&[7]),
        event_bytes: Some(99),
        events_per_minute: Some(3),
        ..group(&[1], None)
    };
    let settings = settings(|rules| (rules.groups, rules.demands.events_per_minute) = (vec![own], 5));
    assert_eq!(
        [1, 2].map(|person| settings.events_per_minute(key(person))),
        [3, 5]
    );
    assert_eq!(
        [1, 2].map(|person| settings.event_bytes(&event(person, 1, 0, &[]))),
        [99, 1 << 19]
    );
    let taken = |settings: &Settings| [1, 7].map(|kind| takes(settings, &event(1, kind, 0, &[])));
    assert_eq!(taken(&settings), [false, true]);
    assert_eq!(
        taken(&settings.with([allow(Subject::Kind, &1), ban(Subject::Kind, &7)])),
        [true, false]
    );
}

#[test]
fn relay_26_proof_of_work_counts_the_leading_zero_bits() {
    let zeros = |event: &Event| u128::from_be_bytes(event.id().0[..16].try_into().unwrap()).leading_zeros();
    let author = key(1);
    let mut notes = (0..).map(|age| unsigned(author, 1, NOW - age, &[] as &[Vec<&str>], ""));
    let worked = notes.find(|event| zeros(event) == 9).unwrap();
    let demanding = |bits| settings(|rules| rules.demands.pow_bits = bits);
    assert!(takes(&demanding(9), &worked));
    assert_eq!(
        refusal(&demanding(10), None, &worked),
        "pow: difficulty 9 is less than the required 10 (NIP-13)"
    );
    // Only an allowed author withdraws events without a look at the store.
    assert_eq!(
        [1, OWNER].map(|person| takes(&demanding(200), &event(person, 62, 0, &[]))),
        [false, true]
    );
    assert_eq!(writers(&demanding(200), [OWNER]), [false]);
}

#[test]
fn relay_26_a_banned_key_authenticates_only_its_withdrawals() {
    let settings = settings(|rules| rules.demands.auth_to_write = true).with([ban(Subject::Author, &key(2))]);
    let note = event(1, 1, 0, &[]);
    assert_eq!(
        [&[][..], &[2], &[3]].map(|people| prefix(&settings, people, &note)),
        ["auth-required", "restricted", ""]
    );
    assert_eq!(prefix(&settings, &[2], &event(1, 5, 0, &[])), "");
    assert_eq!(refusal(&settings, None, &note), "");
}

#[test]
fn relay_38_strangers_may_answer_allowed_authors() {
    let settings = settings(|rules| {
        (rules.lists.authors.allowed, rules.lists.authors.denied) = (keys(&[1]), keys(&[4]));
        rules.accept_replies = true;
    });
    let zap = unsigned(key(2), 9735, NOW, &[vec!["P", &key(1).to_string()]], "");
    for (people, event, expected) in [
        (&[][..], event(2, 1, 0, &[3, 1]), ""),
        (&[], zap, ""),
        (&[], event(2, 5, 0, &[1]), "blocked"),
        (&[], event(4, 1, 0, &[1]), "blocked"),
        (&[1], event(2, 1, 0, &[3]), "blocked"),
        (&[], event(9, 445, 0, &[]), "auth-required"),
        (&[2], event(9, 445, 0, &[]), "blocked"),
        (&[2, 1], event(9, 445, 0, &[]), ""),
    ] {
        assert_eq!(prefix(&settings, people, &event), expected, "{event:?}");
    }
}

#[test]
fn relay_39_app_data_needs_its_author_if_both_kinds_are_private() {
    for (private, expected) in [
        (&[78, 30_078][..], ["auth-required", "restricted", ""]),
        (&[30_078], [""; 3]),
    ] {
        let settings = with_fixed(|fixed| fixed.private_kinds = kinds(private), |_| {});
        assert_eq!(
            [&[][..], &[2], &[1]].map(|people| prefix(&settings, people, &event(1, 78, 0, &[]))),
            expected
        );
        assert_eq!(
            (writers(&settings, [1]), settings.nips().contains(&78)),
            ([true], private.len() == 2)
        );
    }
}

#[test]
fn relay_28_an_event_that_would_be_removed_is_refused() {
    let banned = event(1, 1, 0, &[]);
    let settings = settings(|rules| {
        rules.retention.rules = vec![Keep {
            days: Some(7),
            ..Keep::default()
        }];
    });
    let settings = settings.with([ban(Subject::Event, &banned.id())]);
    assert_eq!(prefix(&settings, &[], &banned), "blocked");
    let old = refusal(&settings, None, &event(1, 1, 9 * super::DAY, &[]));
    assert_eq!(
        old,
        "invalid: this event is 9 days old, and this relay keeps such events for 7 days"
    );
}

#[test]
fn relay_09_the_document_says_what_the_decisions_are() {
    let limitation = |settings: Settings| {
        let fields = ["auth_required", "restricted_writes", "min_pow_difficulty"];
        json!(fields.map(|field| settings.document(None)["limitation"][field].clone()))
    };
    let edits: [(fn(&mut Rules), _); 7] = [
        (|_| {}, json!([false, false, 0])),
        (
            |rules| rules.demands.auth_to_write = true,
            json!([false, true, 0]),
        ),
        (|rules| rules.demands.auth_to_read = true, json!([true, false, 0])),
        (|rules| rules.only_allowed_read = true, json!([true, false, 0])),
        (|rules| rules.demands.pow_bits = 8, json!([false, true, 8])),
        (
            |rules| rules.lists.kinds.allowed = kinds(&[1]),
            json!([false, true, 0]),
        ),
        (|rules| rules.lists.only_allowed = true, json!([false, true, 0])),
    ];
    for (edit, expected) in edits {
        assert_eq!(limitation(settings(edit)), expected);
    }
    let with_policy = |bits| {
        with_fixed(
            |fixed| fixed.has_write_policies = true,
            |rules| rules.demands.pow_bits = bits,
        )
    };
    assert_eq!(
        [0, 8].map(|bits| limitation(with_policy(bits))),
        [json!([false, null, null]), json!([false, true, 8])]
    );

    assert_eq!(
        settings(|_| {}).nips(),
        [1, 9, 11, 17, 40, 42, 45, 59, 70, 77, 86, 98]
    );
    let other = with_fixed(
        |fixed| (fixed.limits.reconciliations, fixed.limits.limit_extra) = (0, 0),
        |rules| (rules.demands.pow_bits, rules.info.url) = (1, "wss://relay.example".into()),
    );
    let other = other.with([ban(Subject::Kind, &1059), set(Subject::Relay, "name", "Harbour")]);
    assert_eq!(other.nips(), [1, 9, 11, 13, 40, 42, 45, 62, 70, 86, 98]);
    let document = other.document(None);
    assert_eq!(
        (&document["name"], document.get("icon")),
        (&json!("Harbour"), None)
    );
}

#[test]
fn relay_215_nip_67_is_listed_only_with_hints() {
    for has_hints in [true, false] {
        let nips = settings(|rules| rules.eose_hints = has_hints).nips();
        assert_eq!(nips.contains(&67), has_hints);
    }
}
