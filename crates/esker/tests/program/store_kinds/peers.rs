//! Relays with different configurations on one store.

use esker_nostr::Keys;
use esker_testing::postgres::Database;
use rustix::process::Signal;

use crate::support::{Folder, Relay, signal, wait_for_line, words};

fn serve(folder: &Folder, store: &str, address: &str) -> Result<Relay, String> {
    Relay::of(folder.esker(["serve", "--store", store, "--listen", address]))
}

/// Returns the warnings.
fn init(folder: &Folder, store: &str, purpose: &str) -> String {
    let operator = Keys::from_seed(1).public();
    let done = folder.run(&words(&format!(
        "init {purpose} --replace --url wss://relay.example --operator {operator} --store {store}"
    )));
    assert_eq!(done.code, Some(0), "{done:?}");
    done.stderr
}

fn private_and_unconfigured_do_not_mix(folder: &Folder, store: &str) {
    let mut open = serve(folder, store, "127.0.0.1:0").unwrap();
    let address = open.address().to_owned();
    let name = format!("process {} ", open.process.id());
    assert!(!init(folder, store, "public").contains(&name));
    drop(serve(folder, store, &address).unwrap());
    for purpose in ["personal", "family"] {
        for text in [
            init(folder, store, purpose),
            serve(folder, store, &address).err().unwrap(),
        ] {
            assert!(text.contains(&name) && text.contains("public until"), "{text}");
        }
    }
    wait_for_line(&mut serve(folder, store, "127.0.0.1:0").unwrap().stderr, &name);

    signal(&open.process, Signal::HUP);
    wait_for_line(&mut open.stderr, "was reloaded");
    drop(serve(folder, store, &address).unwrap());
    let refusal = serve(&Folder::new(), store, &address).err().unwrap();
    assert!(
        refusal.contains(&name) && refusal.contains("--config"),
        "{refusal}"
    );
}

#[test]
fn relay_151_a_private_relay_shares_no_port_with_an_unconfigured_one() {
    let folder = Folder::new();
    private_and_unconfigured_do_not_mix(&folder, folder.path("esker.db").to_str().unwrap());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_151_a_private_relay_shares_no_port_with_an_unconfigured_one_on_postgres() {
    private_and_unconfigured_do_not_mix(&Folder::new(), &Database::new().url());
}

#[test]
fn relay_151_a_private_relay_takes_over_from_a_configured_one_with_a_warning() {
    let folder = Folder::new();
    init(&folder, "esker.db", "public");
    let public = Relay::start(&folder, &[]);
    assert_eq!(init(&folder, "other.db", "family"), "");
    assert!(init(&folder, "esker.db", "family").contains("public until"));
    let mut private = serve(&folder, "esker.db", public.address()).unwrap();
    wait_for_line(&mut private.stderr, "public until");
    drop(public);
    assert_eq!(init(&folder, "esker.db", "family"), "");
}
