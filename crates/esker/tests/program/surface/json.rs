//! The fields that commands print with `--json`.

use esker_nostr::Keys;
use serde_json::{Deserializer, Value};

use super::{Lines, add_fields};
use crate::support::{Folder, Relay, lines, note, with_store};

/// Commands that run in this order on one store, so that each has something to report. `URL` stands for another relay.
const SCRIPT: &str = r#"
import events.jsonl
import faulty.jsonl
query {}
count {}
stats
export out.jsonl
backup backup.db
check
compact
migrate
migrate --sql
reindex
copy copy.db
sync URL --dry-run
sync URL --direction both
ban AUTHOR --dry-run
ban AUTHOR --reason spam
ban
undo 1
ban NOBODY
purge 5 --yes
allow --kind 1
allow
role create scribe
role grant scribe allowkind
role list
invite create --role scribe --membership 1d --set members.enabled=true
invite list
changes
prune --dry-run
prune
delete {"kinds":[1]} --dry-run
delete {"kinds":[1]}
admin
import-config strfry.conf
init family --config new.toml --url wss://localhost --operator AUTHOR
init public --config new.toml --replace
doctor --set listen=127.0.0.1:0
queue enqueue mails later --delay 60 --expires 60
queue list
queue show mails 1
queue show mails 2
queue show mails 4
queue send mails 4 paid 1
queue run-now mails 4
queue dead mails
queue redrive mails 1
queue redrive mails --all
queue cancel mails 1
queue sweep mails
queue purge mails
stream publish orders one --key first
stream seek orders billing --new --after 1
stream rewind orders billing
stream skip orders billing 1
stream read orders
stream list
stream offsets orders
stream trim orders 1
stream publish orders two
stream skip orders billing 2
stream delete-consumer orders billing
stream publish doomed one
stream delete doomed
lock list
lock release report
schedule add nightly @every_1d reports go
schedule list
schedule remove nightly
rotate sessions
rotate key
restore --merge backup.db
restore backup.db
"#;

const BENCHMARKS: &str = "
bench ingest --events 50 --connections 1
bench query --events 3000 --seconds 0.01 --connections 1
bench fanout --subscriptions 2 --connections 1 --messages 2
bench broadcast --connections 2 --messages 2
bench hostile --attack unread --events 20 --seconds 0.2 --connections 1
bench ban --events 20
bench rooms --rooms 1 --members 1 --messages 10
bench soak --minutes 0.02
bench queue --seconds 0.01 --callers 1 --batch 2 --waiting 10 --workers 1 --depths 2
bench stream --seconds 0.01 --callers 1 --batch 2 --events 10 --messages 2
bench wake --messages 2 --seconds 0.05 --listeners 1
";

pub(super) fn find() -> Lines {
    let folder = prepared();
    let mut found = printed_fields(&folder, SCRIPT);
    add_fields(
        &mut found,
        "esker config --json .listen",
        &folder.json(&["config"])["listen"],
    );
    found
}

pub(super) fn find_in_benchmarks() -> Lines {
    let mut found = printed_fields(&Folder::new(), BENCHMARKS);
    // On a busy machine, a short benchmark can have null for a figure, or no samples.
    let is_measured = |line: &str| {
        line.ends_with("[]")
            || [" is a ", "_ms.", ".refused."]
                .iter()
                .any(|part| line.contains(part))
    };
    found.retain(|line| !is_measured(line));
    found
}

fn printed_fields(folder: &Folder, script: &str) -> Lines {
    let elsewhere = Folder::new();
    elsewhere.write("in.jsonl", lines(&[note(9, 1_700_000_000, "elsewhere")]));
    elsewhere.ok(&["import", "in.jsonl"]);
    let relay = Relay::start(&elsewhere, &[]);

    let mut found = Lines::new();
    for line in script.trim().lines() {
        let key = |seed| Keys::from_seed(seed).public().to_string();
        let line = line
            .replace("URL", &relay.url)
            .replace("AUTHOR", &key(1))
            .replace("NOBODY", &key(99));
        let words: Vec<String> = line
            .split(' ')
            .map(|word| word.replace("@every_", "@every "))
            .collect();
        let words: Vec<&str> = words.iter().map(String::as_str).chain(["--json"]).collect();
        let done = folder.run(&words);
        // A soak of a second prints its figures whatever its verdict, and `doctor` judges the machine.
        assert!(
            matches!(done.code, Some(0 | 3)) || words[1] == "soak" || words[0] == "doctor",
            "{line}: {done:?}"
        );
        let has_subcommands =
            ["queue", "stream", "lock", "schedule", "bench", "role", "invite"].contains(&words[0]);
        let name = words[..=usize::from(has_subcommands)].join(" ");
        for value in Deserializer::from_str(&done.stdout).into_iter::<Value>() {
            add_fields(&mut found, &format!("esker {name} --json "), &value.unwrap());
        }
    }
    found
}

/// A folder with input files, a dead job, a claimed one and a held lock.
fn prepared() -> Folder {
    let folder = Folder::new();
    let events = lines(&[note(1, 1_700_000_000, "one"), note(2, 1_700_000_001, "two")]);
    folder.write("events.jsonl", &events);
    folder.write("faulty.jsonl", [&events[..], b"{}\n"].concat());
    folder.write("strfry.conf", "relay { port = 7777\n nofiles = 10 }\n");
    folder.write("esker.toml", "[[retention]]\ndays = 1\nkinds = \"7\"\n");
    with_store(&folder, async |store| {
        let mails = store
            .queue("mails", esker_coord::QueueOptions::default())
            .unwrap();
        mails.enqueue_batch(["dead", "claimed", "ready"]).await.unwrap();
        let claimed = mails.claim_batch("worker", 2).await.unwrap();
        claimed[0].fail(Some("no such address")).await.unwrap();
        store.try_lock("report", "host", 3600).await.unwrap().unwrap();
    });
    folder
}
