//! Generated relays and histories, with restarts on both sides. Every event ends as delivered or as reported (RELAY-47).

use std::{collections::BTreeSet, time::Duration};

use esker_events_sync::{Direction, Phase, Status};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::{
    histories::seeds,
    random::Random,
    relay::{Auth, Fault, Oversize, Rate, Reconciliation, Script},
    thorough::sample,
};
use tokio::time::{sleep, timeout};

use crate::support::{MINUTE, NOW, Pair, event, script};

const LARGE: usize = 9_000;

fn any_script(random: &mut Random) -> Script {
    use Reconciliation::{Fatal, Faulty, Ignored, Refused, Supported, Unknown};
    let mut sometimes = |values: &[usize]| random.once_in(3).then(|| random.pick(values));
    let mut script = script(|script| {
        script.cap = sometimes(&[3, 10, 25]);
        script.set_limit = sometimes(&[5, 40]);
        script.most_limit = sometimes(&[10, 500]).map(|most| most as u64);
        script.most_values = sometimes(&[2, 20]);
        script.most_subscriptions = sometimes(&[1, 2]);
        script.lifetime = sometimes(&[60, 300]);
        script.event_rate = sometimes(&[5, 60]).map(Rate::per_minute);
        script.request_rate = sometimes(&[10, 60]).map(Rate::per_minute);
    });
    let others = [Unknown, Ignored, Fatal, Faulty, Refused("blocked: no".into())];
    script.reconciliation = if random.once_in(2) {
        Supported
    } else {
        random.pick(&others)
    };
    (script.caps_sets, script.counts) = (random.once_in(2), random.once_in(2));
    if script.reconciliation == Unknown {
        (script.oldest_first, script.excludes_edges) =
            random.pick(&[(false, false), (true, false), (false, true)]);
    }
    script.set_lifetime = random.once_in(3).then_some(Duration::from_secs(7));
    script.most_bytes = random.once_in(3).then(|| {
        (
            LARGE - 1_000,
            random.pick(&[Oversize::Disconnect, Oversize::Notice]),
        )
    });
    script.auth = random.pick(&[Auth::Never, Auth::OnRefusal, Auth::ForPrivate]);
    script.refusals = [("fails", "error: cannot store this"), ("spam", "blocked: spam")]
        .map(|(content, reason)| (content.into(), reason.into()))
        .into();
    let refuse = |reason: &str| Fault::Refuse(reason.into());
    let faults = vec![
        Fault::Disconnect,
        Fault::Stall,
        Fault::Ignore,
        refuse("error: busy"),
        refuse("rate-limited: slow down"),
    ];
    script.random_faults = random.once_in(2).then(|| (random.pick(&[15, 100]), faults));
    script.seed = random.bits();
    script
}

struct History {
    random: Random,
    pair: Pair,
    script: Script,
    direction: Direction,
    /// The events that the relay can never take.
    unsendable: BTreeSet<String>,
    /// The times of the events so far.
    times: Vec<i64>,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let script = any_script(&mut random);
        let mut pair = Pair::new(script.clone());
        pair.keys = Some(Keys::from_seed(7));
        let direction = random.pick(&[Direction::Down, Direction::Up, Direction::Both, Direction::Both]);
        Self {
            random,
            pair,
            script,
            direction,
            unsendable: BTreeSet::new(),
            times: Vec::new(),
        }
    }

    /// Some new events: of this moment, backdated, or crowded into one second.
    fn events(&mut self) -> Vec<Event> {
        let crowded = self
            .random
            .once_in(6)
            .then(|| NOW - i64::try_from(self.random.below(1_000_000)).unwrap());
        let make = |history: &mut Self| {
            let age = history.random.pick(&[0, 100, 10_000_000]);
            let time = crowded
                .unwrap_or(history.pair.clock.now() - i64::try_from(history.random.below(age + 1)).unwrap());
            let content = match history.random.below(60) {
                0 => "fails".to_owned(),
                1 => "spam".to_owned(),
                2 => "x".repeat(LARGE),
                _ => history.times.len().to_string(),
            };
            history.times.push(time);
            let event = event(history.random.below(3) as u64 + 1, 1, time, &content);
            if history.script.refusals.contains_key(&content)
                || content.len() == LARGE && history.script.most_bytes.is_some()
            {
                history.unsendable.insert(event.id().to_string());
            }
            event
        };
        (0..=self.random.below(15)).map(|_| make(self)).collect()
    }

    async fn add_events(&mut self) {
        let (events, sides) = (self.events(), self.random.below(5));
        if sides <= 2 {
            self.pair.add_here(&events).await;
        }
        if sides >= 2 {
            self.pair.add_there(&events);
        }
    }

    /// The events that are missing here, and those that are missing there.
    async fn missing(&self) -> (BTreeSet<String>, BTreeSet<String>) {
        let (here, there) = (self.pair.here().await, self.pair.there());
        let unless = |direction, missing| {
            if self.direction == direction {
                BTreeSet::new()
            } else {
                missing
            }
        };
        (
            unless(Direction::Up, &there - &here),
            unless(Direction::Down, &here - &there),
        )
    }

    /// Whatever is missing must be in the status.
    async fn check_reported(&self, status: &Status, seed: u64) {
        let (here, there) = self.missing().await;
        let context = format!("seed {seed}, {:?}: {status}\n{:?}", self.direction, self.script);
        let is_unsure = !status.doubts.is_empty() || status.phase != Phase::CaughtUp || status.has_resumed;
        assert!(
            is_unsure || here.len() as u64 <= status.figures.unavailable,
            "{} missing here; {context}",
            here.len()
        );
        assert!(
            is_unsure || there.len() as u64 <= status.refused_events() + status.waiting,
            "{} missing there; {context}",
            there.len()
        );
    }

    /// Once the faults have ended, nothing is missing that the relay's limits let through.
    async fn check_delivered(&self, status: &Status, seed: u64) {
        self.check_reported(status, seed).await;
        let (here, there) = self.missing().await;
        let context = format!("seed {seed}, {:?}: {status}\n{:?}", self.direction, self.script);
        let limits = [
            self.script.cap,
            self.script.lifetime.map(|messages| messages / 4),
            self.script
                .most_limit
                .map(|most| usize::try_from(most).unwrap() / 2),
        ];
        let cap = limits.into_iter().flatten().min().unwrap_or(usize::MAX);
        let is_crowded = |time| self.times.iter().filter(|other| *other == time).count() >= cap;
        assert!(
            here.is_empty() || self.times.iter().any(is_crowded),
            "{} missing here; {context}",
            here.len()
        );
        assert!(
            there.is_subset(&self.unsendable),
            "{} missing there; {context}",
            there.len()
        );
    }

    fn end_faults(&self) {
        self.pair.relay.change(|script| script.random_faults = None);
        self.pair.relay.set_down(false);
    }
}

#[tokio::test(start_paused = true)]
async fn relay_47_in_any_history_a_mirror_delivers_or_reports_every_event() {
    for seed in seeds(sample(0..40)) {
        let mut history = History::new(seed);
        let mut mirror = None;
        println!("seed {seed}: {:?}", history.script);
        for _ in 0..30 {
            match history.random.below(10) {
                0 => mirror = None,
                1 | 2 => drop(
                    mirror.get_or_insert_with(|| history.pair.mirror(history.direction, Filter::default())),
                ),
                3 => {
                    history.pair.relay.set_down(true);
                    history.pair.relay.set_down(history.random.once_in(2));
                }
                4 => history.pair.relay.set_down(false),
                5 | 6 => {
                    sleep(Duration::from_millis(
                        history.random.pick(&[1, 700, 20_000, 400_000]),
                    ))
                    .await;
                }
                _ => history.add_events().await,
            }
        }
        history.end_faults();
        let mut mirror = mirror.unwrap_or_else(|| history.pair.mirror(history.direction, Filter::default()));
        // A stalled connection is noticed within minutes.
        sleep(5 * MINUTE).await;
        history.check_reported(&mirror.status(), seed).await;
        // Whatever a fault has left out is tried again after an hour.
        sleep(150 * MINUTE).await;
        let status = mirror
            .reaches(|status| status.phase == Phase::CaughtUp && status.waiting == 0)
            .await;
        history.check_delivered(&status, seed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn relay_47_in_any_history_a_run_delivers_or_reports_every_event() {
    for seed in seeds(sample(0..40)) {
        let mut history = History::new(seed);
        for _ in 0..3 {
            for _ in 0..5 {
                history.add_events().await;
            }
            let killed_after = Duration::from_secs(history.random.pick(&[10, 100, 100_000]));
            if let Ok(Ok(status)) = timeout(
                killed_after,
                history.pair.try_sync(history.direction, Filter::default()),
            )
            .await
            {
                history.check_reported(&status, seed).await;
            }
        }
        history.end_faults();
        // The first may only finish an earlier one.
        let status = history.pair.sync(history.direction).await;
        history.check_reported(&status, seed).await;
        let status = history.pair.sync(history.direction).await;
        history.check_delivered(&status, seed).await;
    }
}
