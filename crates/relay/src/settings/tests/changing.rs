use esker_nostr::{EventFields, nip19};

use super::{DAY, NOW, allow, ban, clear, event, grant, key, operator, set, settings};
use crate::settings::{Change, Operator, Subject, Value};

#[test]
fn relay_10_an_entry_is_stored_in_one_form() {
    let hex = key(1).to_string();
    let npub = nip19::npub(key(1));
    let id = event(1, 1, 0, &[]).id();

    for (change, entry) in [
        (ban(Subject::Author, &format!(" nostr:{npub} ")), &*hex),
        (clear(Subject::Author, &hex.to_uppercase()), &hex),
        (allow(Subject::Event, &nip19::note(id)), &id.to_string()),
        (ban(Subject::Kind, &"07"), "7"),
        (ban(Subject::Address, &"::ffff:203.0.113.7"), "203.0.113.7/32"),
        (ban(Subject::Address, &"::ffff:203.0.113.7/120"), "203.0.113.0/24"),
        (ban(Subject::Address, &"2001:db8::7/120"), "2001:db8::/120"),
        (allow(Subject::Address, &"127.0.0.1"), "127.0.0.1/32"),
        (
            allow(Subject::Right, &format!("{npub}  admin")),
            &format!("{hex} admin"),
        ),
        (set(Subject::Role, "scribe", &"é".repeat(2000)), "scribe"),
        (set(Subject::Relay, "readers", "allowed"), "readers"),
        (set(Subject::Relay, "name", "How to keep nsec1 keys"), "name"),
        (ban(Subject::Quarantine, &"012"), "12"),
    ] {
        assert_eq!(Subject::named(change.subject.name()), Some(change.subject));
        assert_eq!(change.checked().unwrap().entry, entry);
    }

    for by in [Operator::Local, operator(1)] {
        assert_eq!(Operator::from(String::from(by)), by);
    }
}

#[test]
fn relay_10_a_wrong_change_says_what_is_wrong() {
    let secret = format!("nsec1{}", "q".repeat(58));
    for (change, reason) in [
        (
            ban(Subject::Author, &nip19::note(event(1, 1, 0, &[]).id())),
            "public key",
        ),
        (ban(Subject::Kind, &70_000), "valid kind"),
        (ban(Subject::Address, &"0.0.0.0/0"), "this machine"),
        (ban(Subject::Address, &"example.com"), "valid IP address"),
        (set(Subject::Role, "", ""), "single word"),
        (set(Subject::Role, "two words", ""), "single word"),
        (
            set(Subject::Relay, "writers", "some"),
            "must be `all` or `allowed`",
        ),
        (set(Subject::Relay, "colour", "red"), "no setting named"),
        (set(Subject::Relay, "name", &"é".repeat(2001)), "too long"),
        (set(Subject::Relay, "name", &secret), "secret key"),
        (set(Subject::Role, &secret, ""), "secret key"),
        (ban(Subject::Quarantine, &"x"), "number of a change"),
        (clear(Subject::Quarantine, &1), "does not apply"),
        (ban(Subject::Right, &"scribe admin"), "does not apply"),
        (ban(Subject::Relay, &"name"), "does not apply"),
        (set(Subject::Kind, "1", ""), "does not apply"),
    ] {
        let error = change.checked().unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn relay_10_the_latest_change_of_an_entry_can_be_undone_among_a_thousand() {
    let mut settings = settings(|_| {});
    let changes = [
        (allow(Subject::Kind, &1), "allowed"),
        (ban(Subject::Kind, &1), "banned"),
        (ban(Subject::Quarantine, &1), "purged"),
        (ban(Subject::Kind, &2), "banned"),
        (clear(Subject::Kind, &2), "lifted the ban on"),
        (clear(Subject::Kind, &3), "reset"),
        (grant(1, "admin"), "granted"),
        (
            Change {
                value: None,
                ..grant(1, "admin")
            },
            "revoked",
        ),
        (set(Subject::Role, "scribe", ""), "set"),
        (clear(Subject::Role, &"scribe"), "deleted"),
    ];

    for (change, verb) in changes {
        let offset = settings.make(change);
        assert_eq!(settings.stored.history.get(offset).unwrap().verb(), verb);
    }

    let undoing = settings.stored.history.undoable(2).unwrap().undoing();
    assert_eq!(
        undoing,
        [Change::new(
            Subject::Kind,
            "1",
            Some(Value::Allowed(String::new()))
        )]
    );
    for (offset, reason) in [(1, "change 2 has changed"), (3, "forever"), (11, "no change 11")] {
        assert!(
            settings
                .stored
                .history
                .undoable(offset)
                .unwrap_err()
                .contains(reason)
        );
    }

    // An action leaves once 1,000 changes have followed that are younger by more than the undo days.
    for (later, changes, is_listed) in [
        (7 * DAY, 1000, true),
        (7 * DAY + 1, 999, true),
        (7 * DAY + 1, 1000, false),
    ] {
        let mut settings = settings.clone();
        for kind in 0..changes {
            let change = ban(Subject::Kind, &kind);
            let by = crate::settings::Operator::Local;
            settings.record(crate::settings::Record::Change {
                change,
                by,
                at: NOW + later,
            });
        }
        assert_eq!(settings.stored.history.get(1).is_some(), is_listed);
    }
}

#[test]
fn relay_10_the_smallest_network_decides_about_an_address() {
    let changes = [
        ban(Subject::Address, &"203.0.113.0/24"),
        allow(Subject::Address, &"203.0.113.7/32"),
    ];
    let settings = settings(|_| {}).with(changes);
    let blocks = |address: &str| settings.stored.blocks(address.parse().unwrap());
    assert_eq!(
        ["203.0.113.1", "203.0.113.7", "198.51.100.1"].map(blocks),
        [true, false, false]
    );
}
