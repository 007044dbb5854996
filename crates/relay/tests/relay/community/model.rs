//! Generated histories of rooms on two nodes, compared with a model of their rules (RELAY-45).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use esker_nostr::{Event, EventFields, EventId, Filter};
use esker_testing::{
    histories::{self, compare, seeds},
    random::Random,
    thorough::sample,
};
use serde_json::json;

use super::{
    nodes::{Engine, Nodes, community},
    person::{Person, sorted, tags},
    privacy::{by_every_path, stored},
    rooms::p,
};
use crate::support::{id, key};

on_every_engine! {
    memory [], sqlite [slow], postgres [slow];
    relay_45_histories_of_rooms_agree_with_the_model,
}

async fn relay_45_histories_of_rooms_agree_with_the_model(engine: Engine) {
    let seeds = seeds(sample(match engine {
        Engine::Memory => 0..12,
        Engine::Sqlite => 100..106,
        Engine::Postgres => 200..203,
    }));
    compare(seeds, 60, |history| run(engine, history)).await.unwrap();
}

const PEOPLE: [u64; 4] = [1, 2, 3, 4];
const ROLES: [&str; 4] = ["", "", "moderator", "admin"];
const FLAGS: [&str; 4] = ["private", "restricted", "hidden", "closed"];

#[derive(Debug, Clone)]
enum RoomAction {
    Create(Vec<&'static str>),
    Edit(Vec<&'static str>),
    Put(u64, &'static str),
    Remove(u64),
    Invite,
    Join {
        with_code: bool,
    },
    Leave,
    Chat,
    /// Answers the newest message that the room has had, without naming the room.
    Reply,
    /// Like `Chat`, after a reply to it.
    ChatAfterReply,
    /// Offers a reply as `esker sync` does, and stores it if that would.
    SyncedReply,
    /// Deletes the room's newest message.
    Erase,
    Delete,
    Read,
    Restart,
}

#[derive(Debug, Clone)]
struct Step {
    node: usize,
    who: u64,
    room: &'static str,
    act: RoomAction,
}

#[derive(Clone)]
struct History(Vec<Step>);

impl histories::History for History {
    type Step = Step;

    fn generate(seed: u64, steps: usize) -> Self {
        let random = &mut Random::new(seed);
        let step = |number: usize| {
            let flags = FLAGS.into_iter().filter(|_| random.once_in(2)).collect();
            let other = random.pick(&PEOPLE);
            let role = random.pick(&ROLES);
            let act = match random.below(60) {
                _ if number < 3 => RoomAction::Create(flags),
                0..4 => RoomAction::Edit(flags),
                4..14 => RoomAction::Put(other, role),
                14..19 => RoomAction::Remove(other),
                19..22 => RoomAction::Invite,
                22..30 => RoomAction::Join {
                    with_code: random.once_in(2),
                },
                30..33 => RoomAction::Leave,
                33..39 => RoomAction::Chat,
                39..43 => RoomAction::Reply,
                43..45 => RoomAction::ChatAfterReply,
                45..47 => RoomAction::SyncedReply,
                47..51 => RoomAction::Erase,
                51 if number > steps / 2 => RoomAction::Delete,
                52 => RoomAction::Restart,
                _ => RoomAction::Read,
            };

            Step {
                node: random.below(2),
                who: random.pick(&[1, 1, 2, 3, 4]),
                room: random.pick(&["a", "b"]),
                act,
            }
        };
        Self((0..steps).map(step).collect())
    }

    fn steps(&self) -> &[Step] {
        &self.0
    }

    fn steps_mut(&mut self) -> &mut Vec<Step> {
        &mut self.0
    }
}

impl histories::Step for Step {
    fn weight(&self) -> usize {
        0
    }

    fn simpler(&self, _: usize) -> Option<Self> {
        None
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|step| writeln!(f, "{step:?}"))
    }
}

#[derive(Clone, Default)]
struct ExpectedRoom {
    flags: Vec<&'static str>,
    roles: BTreeMap<u64, &'static str>,
    removed: BTreeSet<u64>,
    has_invite: bool,
    is_deleted: bool,
    chat: Vec<(u64, Event)>,
    /// The newest message, even if it is deleted.
    newest: Option<EventId>,
}

impl ExpectedRoom {
    fn is(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// 0 for a stranger, and 3 for an admin.
    fn rank(&self, who: u64) -> usize {
        self.roles
            .get(&who)
            .map_or(0, |role| ROLES.iter().rposition(|known| known == role).unwrap())
    }

    fn shows_chat(&self, who: u64) -> bool {
        !self.is_deleted && (!self.is("private") || self.rank(who) > 0)
    }

    /// The room after an act, if it is allowed.
    fn after(mut self, Step { who, act, .. }: &Step, event: &Event) -> Option<Self> {
        let rank = self.rank(*who);
        let is_removed = self.removed.contains(who);
        let outranks = |other| rank == 3 || rank == 2 && self.rank(other) < 2;

        match act {
            _ if self.is_deleted => return None,
            RoomAction::Edit(flags) if rank == 3 => self.flags.clone_from(flags),
            RoomAction::Put(other, role) if outranks(*other) && (rank == 3 || role.is_empty()) => {
                self.roles.insert(*other, role);
                self.removed.remove(other);
            }
            RoomAction::Remove(other) if outranks(*other) => {
                self.roles.remove(other);
                self.removed.insert(*other);
            }
            RoomAction::Invite if rank >= 2 => self.has_invite = true,
            RoomAction::Join { with_code }
                if rank == 0 && !is_removed && (!self.is("closed") || *with_code && self.has_invite) =>
            {
                self.roles.insert(*who, "");
            }
            RoomAction::Leave if rank > 0 => drop(self.roles.remove(who)),
            RoomAction::Chat | RoomAction::Reply | RoomAction::ChatAfterReply | RoomAction::SyncedReply
                if !is_removed && (rank > 0 || !self.is("restricted")) =>
            {
                self.chat.push((*who, event.clone()));
                self.newest = Some(event.id());
            }
            RoomAction::Erase
                if self
                    .chat
                    .last()
                    .is_some_and(|(author, _)| outranks(*author) || rank == 2 && author == who) =>
            {
                self.chat.pop();
            }
            RoomAction::Delete if rank == 3 => self.is_deleted = true,
            _ => return None,
        }
        self.roles.values().any(|role| *role == "admin").then_some(self)
    }
}

fn event_of(step: &Step, room: Option<&ExpectedRoom>, person: &Person) -> Event {
    let flags = |flags: &[&str]| flags.iter().chain(&["public"]).map(ToString::to_string).collect();
    let (kind, mut tags): (u16, Vec<String>) = match &step.act {
        RoomAction::Create(own) => (9007, flags(own)),
        RoomAction::Edit(own) => (9002, flags(own)),
        RoomAction::Put(other, role) => (9000, vec![format!("{} {role}", p(*other))]),
        RoomAction::Remove(other) => (9001, vec![p(*other)]),
        RoomAction::Invite => (9009, vec!["code sesame".into()]),
        RoomAction::Join { with_code } => (
            9021,
            with_code.then(|| "code sesame".into()).into_iter().collect(),
        ),
        RoomAction::Leave => (9022, Vec::new()),
        RoomAction::Erase => (
            9005,
            room.and_then(|room| room.chat.last())
                .map(|(_, last)| format!("e {}", last.id()))
                .into_iter()
                .collect(),
        ),
        RoomAction::Delete => (9008, Vec::new()),
        _ => (9, Vec::new()),
    };

    if let (RoomAction::Reply | RoomAction::SyncedReply, Some(newest)) =
        (&step.act, room.and_then(|room| room.newest))
    {
        return person.sign(kind, &[&format!("e {newest}")]);
    }
    tags.push(format!("h {}", step.room));
    person.sign(kind, &tags.iter().map(String::as_str).collect::<Vec<_>>())
}

fn same<T: PartialEq + fmt::Debug>(step: &Step, found: &T, expected: &T) -> Result<(), String> {
    (found == expected)
        .then_some(())
        .ok_or_else(|| format!("{step:?} gives {found:?}, and the model {expected:?}"))
}

/// Each person on one of the nodes, with a subscription to messages and notes.
async fn watchers(nodes: &Nodes) -> Vec<(u64, Person)> {
    let mut watchers = Vec::new();
    for (number, who) in PEOPLE.into_iter().enumerate() {
        let mut watcher = nodes.person(number % 2, who).await;
        watcher.watch(json!({ "kinds": [1, 9] })).await;
        watchers.push((who, watcher));
    }
    watchers
}

async fn read(nodes: &Nodes, rooms: &BTreeMap<&str, ExpectedRoom>, step: &Step) -> Result<(), String> {
    let mut person = nodes.person(step.node, step.who).await;
    by_every_path(&mut person, &stored(nodes).await).await;
    let chat = person.find(json!({ "kinds": [9], "limit": 5000 })).await?;
    let shown = rooms
        .values()
        .filter(|room| room.shows_chat(step.who))
        .flat_map(|room| &room.chat);
    same(
        step,
        &sorted(chat.iter().map(id)),
        &sorted(shown.map(|(_, event)| id(event))),
    )?;

    let (sent, _) = nodes.commands().await.public_view(Vec::new()).await.unwrap();
    let sent = sent.query([Filter::default().kinds([9])].into()).await.unwrap();
    let sent = sent.into_iter().flat_map(Event::from_canonical);
    let public = rooms
        .values()
        .filter(|room| room.shows_chat(0))
        .flat_map(|room| &room.chat);
    same(
        step,
        &sorted(sent.map(|event| id(&event))),
        &sorted(public.map(|(_, event)| id(event))),
    )?;

    let lists = person.find(json!({ "kinds": [39000, 39002] })).await?;
    let found = lists
        .iter()
        .map(|list| (list.identifier(), list.kind(), sorted(tags(list, "p"))));
    let mut expected = Vec::new();
    for (name, room) in rooms
        .iter()
        .filter(|(_, room)| !room.is_deleted && (!room.is("hidden") || room.rank(step.who) > 0))
    {
        expected.push((*name, 39000, Vec::new()));
        expected.extend(
            room.shows_chat(step.who)
                .then(|| (*name, 39002, sorted(room.roles.keys().copied().map(key)))),
        );
    }
    same(step, &sorted(found), &expected)
}

async fn synchronise(nodes: &Nodes, event: &Event) -> bool {
    let screen = nodes.commands().await.screen().await.unwrap();
    let event = Arc::new(event.clone());
    screen(event.clone()).await.is_ok() && nodes.node(0).store().insert(event).await.reply().0
}

async fn run(engine: Engine, history: History) -> Result<(), String> {
    let mut nodes = Nodes::start(engine, community).await;
    let mut rooms = BTreeMap::<&str, ExpectedRoom>::new();
    let mut watching = watchers(&nodes).await;
    for step in &history.0 {
        match step.act {
            RoomAction::Read => read(&nodes, &rooms, step).await?,
            RoomAction::Restart => {
                watching.clear();
                nodes.restart(step.node).await;
                watching = watchers(&nodes).await;
            }
            _ => {
                let mut person = nodes.person(step.node, step.who).await;
                let room = rooms.get(step.room);
                let event = event_of(step, room, &person);
                let mut after = match (&step.act, room) {
                    (RoomAction::Create(flags), None) => Some(ExpectedRoom {
                        flags: flags.clone(),
                        roles: [(step.who, "admin")].into(),
                        ..ExpectedRoom::default()
                    }),
                    (_, room) => room.and_then(|room| room.clone().after(step, &event)),
                };

                let mut live = vec![event.clone()];
                if let (RoomAction::ChatAfterReply, Some(room)) = (&step.act, &mut after) {
                    let early = person.does(9, &[&format!("e {}", event.id())]).await;
                    for (_, watcher) in &mut watching {
                        same(step, &watcher.live_before(&early).await, &Vec::new())?;
                    }
                    room.chat.insert(room.chat.len() - 1, (step.who, early.clone()));
                    live.insert(0, early);
                }

                let is_accepted = match step.act {
                    RoomAction::SyncedReply => synchronise(&nodes, &event).await,
                    _ => person.send(&event).await.is_ok(),
                };
                same(step, &is_accepted, &after.is_some())?;

                let last = person.does(1, &[]).await;
                for (who, watcher) in &mut watching {
                    let gets = event.kind() == 9 && after.as_ref().is_some_and(|room| room.shows_chat(*who));
                    same(
                        step,
                        &watcher.live_before(&last).await,
                        &live.iter().filter(|_| gets).cloned().collect(),
                    )?;
                }
                rooms.extend(after.map(|room| (step.room, room)));
            }
        }
    }

    nodes.check().await;
    drop(watching);
    for index in 0..2 {
        nodes.stop(index).await;
    }
    Ok(())
}
