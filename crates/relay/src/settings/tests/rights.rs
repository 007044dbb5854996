use esker_nostr::EventFields;

use super::{OWNER, allow, ban, clear, event, grant, key, keys, operator, set, settings};
use crate::settings::{Action, Change, METHODS, Operator, Settings, Subject};

const MODERATOR: u64 = 5;
const SCRIBE: u64 = 6;
const ADMIN: u64 = 7;

fn staffed() -> Settings {
    settings(|_| {}).with([
        grant(MODERATOR, "moderator"),
        grant(ADMIN, "admin"),
        set(Subject::Role, "scribe", ""),
        allow(Subject::Right, &"scribe changerelayname"),
        grant(SCRIBE, "scribe"),
        grant(SCRIBE, "unallowpubkey"),
        set(Subject::Role, "idle", ""),
        grant(8, "idle"),
        allow(Subject::Author, &key(1)),
        ban(Subject::Author, &key(2)),
    ])
}

fn refusal(settings: &Settings, by: u64, change: &Change) -> String {
    settings
        .may(operator(by), Action::Change(change, None))
        .err()
        .unwrap_or_default()
}

#[test]
fn relay_32_each_operator_may_what_its_methods_do() {
    let settings = staffed();
    let people = [OWNER, ADMIN, MODERATOR, SCRIBE, 8];
    let may = |action| people.map(|person| u8::from(settings.may(operator(person), action).is_ok()));

    assert_eq!(
        [Action::Look, Action::Inspect].map(may),
        [[1, 1, 1, 1, 0], [1, 1, 0, 0, 0]]
    );
    assert_eq!(settings.may(Operator::Local, Action::Inspect), Ok(()));

    for (change, expected) in [
        (ban(Subject::Author, &key(1)), [1, 1, 1, 0, 0]),
        (clear(Subject::Author, &key(1)), [1, 1, 1, 1, 0]),
        (clear(Subject::Author, &key(2)), [1, 1, 1, 0, 0]),
        (allow(Subject::Author, &key(MODERATOR)), [1, 1, 1, 0, 0]),
        (clear(Subject::Kind, &1), [1, 1, 0, 0, 0]),
        (ban(Subject::Kind, &1), [1, 1, 0, 0, 0]),
        (set(Subject::Relay, "name", ""), [1, 1, 0, 1, 0]),
        (set(Subject::Relay, "icon", ""), [1, 1, 0, 0, 0]),
        (set(Subject::Role, "name", ""), [1, 1, 0, 0, 0]),
        (grant(9, "allowkind"), [1, 1, 0, 0, 0]),
        (ban(Subject::Quarantine, &10), [1, 1, 0, 0, 0]),
    ] {
        assert_eq!(
            people.map(|person| u8::from(refusal(&settings, person, &change).is_empty())),
            expected,
            "{change:?}"
        );
    }

    let kind = settings.clone().with([allow(Subject::Kind, &1)]);
    assert!(!refusal(&kind, SCRIBE, &clear(Subject::Kind, &1)).is_empty());
    assert!(refusal(&settings, SCRIBE, &ban(Subject::Kind, &1)).ends_with("`disallowkind`"));

    let counts = [ADMIN, MODERATOR, SCRIBE].map(|person| settings.methods_of(operator(person)).len());
    // The three methods for invites need members.
    assert_eq!(counts, [METHODS.len() - 3, 23, 13]);
}

#[test]
fn relay_32_no_ban_reaches_a_withdrawal_and_only_an_admins_reaches_an_operators_event() {
    let settings = staffed();
    for (by, event, is_allowed) in [
        (MODERATOR, event(1, 1, 0, &[]), true),
        (MODERATOR, event(SCRIBE, 1, 0, &[]), false),
        (ADMIN, event(OWNER, 1, 0, &[]), true),
        (ADMIN, event(1, 5, 0, &[]), false),
    ] {
        let may = |change| {
            settings
                .may(operator(by), Action::Change(&change, Some(&event)))
                .is_ok()
        };
        assert_eq!(
            [ban, allow].map(|decide| may(decide(Subject::Event, &event.id()))),
            [is_allowed, true]
        );
    }
}

#[test]
fn relay_32_a_change_that_could_not_keep_its_promise_is_refused() {
    let mut settings = staffed();
    settings.own_key = Some(key(9));
    let case = settings.make(ban(Subject::Author, &key(3)));
    settings.make(ban(Subject::Quarantine, &case));
    let right = |text: &str| allow(Subject::Right, &text);
    let npub = key(1).to_string();

    for (change, reason) in [
        (ban(Subject::Author, &key(SCRIBE)), "is an operator"),
        (ban(Subject::Author, &key(9)), "own key"),
        (set(Subject::Role, "admin", ""), "cannot be changed"),
        (set(Subject::Role, "banpubkey", ""), "cannot be changed"),
        (set(Subject::Role, &npub, ""), "cannot be the id"),
        (clear(Subject::Role, &"chief"), "there is no role"),
        (clear(Subject::Right, &"scribe allowkind"), "was not granted"),
        (grant(2, "admin"), "is banned"),
        (grant(1, "chief"), "not a role or method"),
        (grant(1, "assignrole"), "not a role or method"),
        (right("scribe admin"), "not a role or method"),
        (right(&format!("{} admin", "x".repeat(40))), "or an editable role"),
        (right(&format!("{} admin", &npub[..41])), "public key"),
        (ban(Subject::Quarantine, &case), "already deleted"),
        (ban(Subject::Quarantine, &1), "not a ban"),
    ] {
        let refusal = refusal(&settings, OWNER, &change);
        assert!(
            refusal.contains(reason) && refusal.contains("editable") == reason.contains("editable"),
            "{change:?}: {refusal}"
        );
    }

    for change in [
        grant(1, "scribe"),
        right("scribe allowkind"),
        clear(Subject::Role, &"scribe"),
    ] {
        assert_eq!(refusal(&settings, OWNER, &change), "");
    }
}

#[test]
fn relay_32_undoing_the_deletion_of_a_role_gives_it_back_to_its_holders() {
    let mut settings = staffed().with([allow(Subject::Kind, &"scribe")]);
    let methods =
        |settings: &Settings| [SCRIBE, MODERATOR].map(|person| settings.methods_of(operator(person)).len());
    let deleted = settings.make(clear(Subject::Role, &"scribe"));
    assert_eq!(methods(&settings), [12, 23]);
    let undoing = settings.stored.history.undoable(deleted).unwrap().undoing();
    assert_eq!(undoing.len(), 3);
    assert_eq!(
        methods(
            &settings
                .with(undoing)
                .with([set(Subject::Role, "scribe", "edited")])
        ),
        [13, 23]
    );
}

#[test]
fn relay_10_lifting_says_when_the_configuration_would_still_decide() {
    let settings = settings(|rules| {
        (rules.lists.authors.allowed, rules.lists.authors.denied) = (keys(&[1, 2]), keys(&[3]));
    });
    let settings = settings.with([ban(Subject::Author, &key(2))]);
    let listed = |(person, as_allowed)| {
        settings.listed_in_configuration(&clear(Subject::Author, &key(person)), as_allowed)
    };
    assert!(listed((1, true)).unwrap().contains("`policy.allowed_authors`"));
    assert!(listed((3, false)).unwrap().contains("`policy.denied_authors`"));
    assert_eq!([(1, false), (2, true), (3, true)].map(listed), [None, None, None]);
}
