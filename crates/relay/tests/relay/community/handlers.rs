//! Handlers of an embedding program (RELAY-51).

use esker_events_api::{Outcome, Refused};
use esker_nostr::{Event, EventFields, Filter};
use esker_relay::{BoxFuture, Handled, Handler, HandlerError, Incoming, Node, Turn};
use futures_util::future::join_all;
use serde_json::json;

use super::{
    nodes::{Engine, Nodes},
    person::tags,
};

on_every_engine! {
    memory [slow], sqlite [], postgres [];
    relay_51_a_handler_decides_once_for_all_nodes_and_commits_with_its_job,
    relay_51_a_handler_that_fails_leaves_nothing_and_hurts_no_other_event,
    relay_51_events_of_a_connection_take_effect_in_order,
}

const TICKET: u16 = 7777;

/// Gives out five tickets to authors with a profile. The tag `then` makes it fail after its writes.
struct Tickets(usize);

impl Handler for Tickets {
    fn wants(&self, _: &Node, event: &Event) -> bool {
        event.kind() == TICKET
    }

    fn batch(&self) -> usize {
        self.0
    }

    fn handle<'a>(
        &'a self,
        _: &'a Node,
        turn: &'a mut Turn<'_>,
        events: &'a [Incoming],
    ) -> BoxFuture<'a, Result<Vec<Handled>, HandlerError>> {
        Box::pin(async move {
            let mut answers = Vec::new();
            for (index, Incoming { event, .. }) in events.iter().enumerate() {
                let given = turn.state("tickets").await?.map_or(0, |state| state[0]);
                let profile = turn
                    .query([Filter::default().kinds([0]).authors([event.pubkey()])])
                    .await?;
                if given == 5 || profile.is_empty() {
                    answers.push(Handled::Refused("blocked: no ticket".into()));
                    continue;
                }

                answers.push(Handled::Inserted(turn.insert(Event::clone(event)).await?));
                turn.save_state("tickets", Some(vec![given + 1])).await?;
                turn.effects().enqueue("tickets", "print").await?;

                match tags(event, "then").concat().as_str() {
                    "fail" => return Err("out of paper".into()),
                    "panic" => panic!("a bug in the handler"),
                    "blame" => {
                        return Err(Refused {
                            index,
                            outcome: Outcome::Replaced,
                        }
                        .into());
                    }
                    _ => {}
                }
            }
            Ok(answers)
        })
    }
}

/// The stored tickets, and their jobs.
async fn tickets(nodes: &Nodes) -> (usize, u64) {
    let stored = nodes
        .anonymous(1)
        .await
        .find(json!({ "kinds": [TICKET] }))
        .await
        .unwrap();
    let queues = nodes.node(0).coordination().inspect().await.unwrap().queues;
    (stored.len(), queues.iter().map(|queue| queue.ready).sum())
}

async fn relay_51_a_handler_decides_once_for_all_nodes_and_commits_with_its_job(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder.handler(Tickets(1))).await;
    let race = async |seed: u64| {
        let mut person = nodes.person(usize::from(seed.is_multiple_of(2)), seed).await;
        person.does(0, &[]).await;
        person.send(&person.sign(TICKET, &[])).await.is_ok()
    };
    let won = join_all((0..30).map(race)).await;
    assert_eq!(won.into_iter().filter(|won| *won).count(), 5);
    assert_eq!(tickets(&nodes).await, (5, 5));
}

async fn relay_51_a_handler_that_fails_leaves_nothing_and_hurts_no_other_event(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder.handler(Tickets(10))).await;
    let mut person = nodes.person(0, 1).await;
    person.does(0, &[]).await;
    person.cannot(TICKET, &["then fail"], "error: out of paper").await;
    person
        .cannot(TICKET, &["then panic"], "error: a handler panicked")
        .await;
    assert_eq!(tickets(&nodes).await, (0, 0));

    let events =
        ["then go", "then blame", "then go", "then blame", "then go"].map(|tag| person.sign(TICKET, &[tag]));
    let answers = person.send_all(&events).await;
    assert_eq!(
        answers.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [true, false, true, false, true]
    );
    assert_eq!(tickets(&nodes).await, (3, 3));
}

async fn relay_51_events_of_a_connection_take_effect_in_order(engine: Engine) {
    let nodes = Nodes::start(engine, |builder| builder.handler(Tickets(1))).await;
    let mut person = nodes.person(0, 1).await;
    let events = [TICKET, 0, TICKET, 1, TICKET, 1].map(|kind| person.sign(kind, &[]));
    let answers = person.send_all(&events).await;
    assert_eq!(
        answers.iter().map(Result::is_ok).collect::<Vec<_>>(),
        [false, true, true, true, true, true]
    );
    assert_eq!(person.changes().await, events[1..]);
}
