//! Root's commands on a machine with the package (RELAY-82). Each runs in a mount namespace, with temporary
//! folders for /etc and /var/lib.

use std::{
    fs,
    net::TcpListener,
    os::unix::fs::{MetadataExt as _, chown, symlink},
    process::Command,
};

use crate::support::{Done, Folder, free_port, lines, note};

pub(crate) const SERVICE: u32 = 61_234;

pub(crate) struct Machine(pub(crate) Folder);

impl Machine {
    /// The folders as systemd leaves them.
    pub(crate) fn new() -> Self {
        let folder = Folder::new();
        for name in ["etc", "home", "lib/private/esker"] {
            fs::create_dir_all(folder.path(name)).unwrap();
        }
        symlink("private/esker", folder.path("lib/esker")).unwrap();
        chown(folder.path("lib/esker"), Some(SERVICE), Some(SERVICE)).unwrap();
        folder.write("etc/esker.toml", include_str!("../../../../packaging/esker.toml"));
        folder.write("home/in.jsonl", lines([&note(1, 1, "hello")]));
        Self(folder)
    }

    /// Runs a script, which must succeed.
    pub(crate) fn sh(&self, script: &str) -> Done {
        let start = "mount --bind lib /var/lib; mount --bind etc /etc; cd home; esker() { \"$0\" \"$@\"; }";
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "bash",
            "-ec",
            &format!("{start}; {script}"),
            env!("CARGO_BIN_EXE_esker"),
        ]);
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .current_dir(self.0.path(""));
        let done = Done::from(command.output().unwrap());
        assert_eq!(done.code, Some(0), "{script}: {done:?}");
        done
    }

    fn owner(&self, name: &str) -> u32 {
        self.0.path(name).metadata().unwrap().uid()
    }
}

#[test]
#[ignore = "needs root"]
fn relay_82_root_reaches_the_store_of_the_service_and_leaves_it_no_file_of_its_own() {
    let machine = Machine::new();
    for script in [
        "esker import in.jsonl",
        "esker ban --kind 4",
        "esker query '{\"search\":\"hello\"}' | grep hello",
        "esker reindex",
        "esker check --repair",
        "esker compact",
        "esker copy /var/lib/esker/copy.db",
        "cd /var/lib/esker; esker ban | grep 'kind 4'",
        "esker backup backup.db",
    ] {
        let done = machine.sh(script);
        assert_eq!(
            done.stderr.matches("using /etc/esker.toml").count(),
            1,
            "{done:?}"
        );
        assert_eq!(machine.sh("find /var/lib/esker/ -uid 0").stdout, "", "{script}");
    }
    assert_eq!(machine.owner("lib/esker/esker.db-search/meta.json"), SERVICE);
    assert_eq!(machine.owner("home/backup.db"), 0);
    assert_eq!(machine.sh("ls").stdout, "backup.db\nin.jsonl\n");
}

#[test]
#[ignore = "needs root"]
fn relay_82_a_store_or_a_configuration_of_the_user_comes_first() {
    let machine = Machine::new();
    machine
        .0
        .write("etc/esker.env", "ESKER_STORE=/var/lib/esker/other.db");
    for script in [
        "esker import in.jsonl --store esker.db",
        "esker import in.jsonl --set store=esker.db --config /etc/esker.toml",
        "ESKER_STORE=esker.db esker import in.jsonl",
        "CARGO_MANIFEST_DIR=. esker import in.jsonl",
        "touch esker.db; esker import in.jsonl",
        "touch esker.toml; esker import in.jsonl",
    ] {
        machine.sh(script);
        assert_eq!(
            machine
                .sh("test -s esker.db; rm esker.*; ls /var/lib/esker/")
                .stdout,
            ""
        );
    }
}

#[test]
#[ignore = "needs root"]
fn relay_82_commands_get_the_variables_and_the_folder_of_the_service() {
    let machine = Machine::new();
    machine.0.write(
        "etc/esker.env",
        "ESKER_STORE='other.db'\nPGUSER=a$b\nPGPORT=1\nTOKEN=x",
    );
    machine.sh("esker import - <in.jsonl");
    assert_eq!(machine.owner("lib/esker/other.db"), SERVICE);
    assert_eq!(machine.sh("esker count --config /etc/esker.toml").stdout, "1\n");
    let seen = machine.sh("PGPORT=2 esker lock run l sh -c 'echo $PGUSER $PGPORT $TOKEN'");
    assert_eq!(seen.stdout, "a$b 2\n");
    // A relative path that leads to a store here keeps its meaning.
    assert_eq!(
        machine
            .sh("esker import - --store other.db >&2; esker count")
            .stdout,
        "0\n"
    );
}

#[test]
#[ignore = "needs root"]
fn relay_82_the_service_gets_the_folders_of_backups_that_root_has_copied_back() {
    let machine = Machine::new();
    machine.sh(
        "esker import in.jsonl --store a.db; backups=/var/lib/esker/esker.db-backups; mkdir -p $backups/{a.db-media,notes}; \
         ln -s $PWD $backups/b.db-media; esker backup $backups/a.db --store a.db; esker restore $backups/a.db",
    );
    let owners = ["", "a.db-media", "b.db-media", "notes"]
        .map(|name| machine.owner(&format!("lib/esker/esker.db-backups/{name}")));
    assert_eq!(owners, [SERVICE, SERVICE, 0, 0]);
}

#[test]
#[ignore = "needs root"]
fn relay_82_only_the_files_of_an_index_change_their_owner() {
    let machine = Machine::new();
    machine.sh("esker import in.jsonl --store a.db; chown 7 . a.db*; esker reindex --store a.db");
    assert_eq!(machine.owner("home/a.db-search/meta.json"), 7);
    machine
        .sh("touch soft hard; cd a.db-search; touch notes; ln -s ../soft .tantivy-a; ln ../hard .tantivy-b");
    machine.sh("esker count --store a.db");
    for name in ["home/soft", "home/hard", "home/a.db-search/notes"] {
        assert_eq!(machine.owner(name), 0, "{name}");
    }
}

#[test]
#[ignore = "needs root"]
fn relay_136_init_does_not_restart_the_service_on_a_port_that_is_taken() {
    let machine = Machine::new();
    let port = free_port();
    let taken = TcpListener::bind(("127.0.0.2", port)).unwrap();
    let init = format!(
        "mount -t tmpfs none /run; mkdir -p /run/systemd/system; ln -sf /bin/false systemctl; \
         ! PATH=. esker init public --url wss://relay.test:{port} --operator {} --acme --replace --start",
        esker_nostr::Keys::from_seed(1).public()
    );
    let before = machine.0.read("etc/esker.toml");
    let done = machine.sh(&init);
    assert!(
        done.stderr.contains(&format!("another program has port {port}")),
        "{done:?}"
    );
    assert_eq!(machine.0.read("etc/esker.toml"), before);
    drop(taken);
    let done = machine.sh(&init);
    assert!(done.stderr.contains("Starting the relay"), "{done:?}");
    machine.sh("esker init public --replace --set tls.acme=false | grep nginx");
}

#[test]
#[ignore = "needs root"]
fn relay_71_init_writes_no_password_to_the_packages_file() {
    let machine = Machine::new();
    let before = machine.0.read("etc/esker.toml");
    let done = machine.sh(&format!(
        "! esker init public --url wss://relay.test --operator {} --replace --store postgres://me:s3cret@localhost/db",
        esker_nostr::Keys::from_seed(1).public()
    ));
    assert!(done.stderr.contains("/etc/esker.env"), "{done:?}");
    assert_eq!(machine.0.read("etc/esker.toml"), before);
}
