use esker_nostr::{Filter, PublicKey};

use super::{OWNER, allow, ban, group, key, keys, kinds, set, settings, with_fixed};
use crate::settings::{Settings, Subject, may_gain_by_auth};

fn prefix(settings: &Settings, people: &[u64], filter: Filter) -> String {
    let keys: Vec<PublicKey> = people.iter().copied().map(key).collect();
    let refusal = settings.may_read(&keys, &[filter]).err();
    let refusal = refusal.as_ref().map_or_default(ToString::to_string);
    refusal.split(':').next().unwrap().to_owned()
}

#[test]
fn relay_37_readers_are_the_allowed_authors_or_any_key_that_is_not_banned() {
    let readers = |settings: &Settings| {
        [&[][..], &[1], &[2], &[3], &[4], &[5], &[OWNER], &[3, 1]]
            .map(|people| prefix(settings, people, Filter::default()))
    };
    let ask = "auth-required";
    let no = "restricted";
    let family = settings(|rules| {
        (rules.only_allowed_read, rules.demands.auth_to_read) = (true, true);
        rules.lists.authors.allowed = keys(&[1, 2, 3]);
        rules.groups = vec![group(&[2, 4], Some(false))];
    });
    let family = family.with([ban(Subject::Author, &key(3))]);
    assert_eq!(readers(&family), [ask, "", "", no, no, no, "", ""]);
    let opened = family.with([set(Subject::Relay, "readers", "all")]);
    assert_eq!(readers(&opened), [ask, "", "", no, "", "", "", ""]);
    assert_eq!(opened.access(&[key(3), key(1)]).keys(), &keys(&[1]));

    let public = settings(|_| {});
    assert!(public.is_public() && !opened.is_public());
    assert!(!with_fixed(|fixed| fixed.has_read_policies = true, |_| {}).is_public());
    let closed = public.with([
        set(Subject::Relay, "readers", "allowed"),
        allow(Subject::Author, &key(5)),
    ]);
    assert_eq!(readers(&closed), [ask, no, no, no, no, "", "", no]);
}

#[test]
fn relay_26_a_relay_for_wallets_answers_only_addressed_filters() {
    let settings = settings(|rules| {
        (rules.demands.read_kinds, rules.demands.read_by_address) = (kinds(&[13, 14]), true);
    });
    let of = |kinds: &[u16]| Filter::default().kinds(kinds.iter().copied());
    for (filter, is_answered) in [
        (of(&[13]).tag('p', ["x"]), true),
        (of(&[13]).authors([key(1)]), true),
        (of(&[14]).ids([]), true),
        (of(&[13, 1]).tag('p', ["x"]), false),
        (of(&[13]), false),
        (Filter::default().tag('p', ["x"]), false),
    ] {
        assert_eq!(
            prefix(&settings, &[], filter.clone()).is_empty(),
            is_answered,
            "{filter:?}"
        );
    }
}

#[test]
fn relay_13_the_filter_alone_says_whether_another_key_would_reveal_more() {
    let settings = settings(|_| {});
    let all = Filter::default;
    let to = |person| all().tag('p', [key(person).to_string()]);
    for (people, mut filter, is_restricted, gains) in [
        (&[][..], all(), true, false),
        (&[], all().authors([key(1)]), true, false),
        (&[], all().tag('e', [key(1).to_string()]), true, false),
        (&[], to(1), true, true),
        (&[], to(1).kinds([1]), false, false),
        (&[], all().kinds([1, 4]), true, true),
        (&[1], all().kinds([1, 4]), true, false),
        (&[1], to(1).kinds([1059]), true, false),
        (&[1], to(2).kinds([1059]), true, true),
        (&[1], to(2).kinds([4]).authors([key(1)]), true, false),
    ] {
        settings.access(&keys(people)).restrict(&mut filter);
        assert_eq!(
            (filter.reader.is_some(), may_gain_by_auth(&filter)),
            (is_restricted, gains),
            "{filter:?}"
        );
    }
}
