//! A relay on which each name is given once, however many nodes race for it: `cargo run -p esker-relay --example handler`.

use std::sync::Arc;

use esker_nostr::{Event, EventFields};
use esker_relay::{BoxFuture, Config, Handled, Handler, HandlerError, Incoming, Node, Server, Turn};

/// The kind of a claim, whose content is the name.
const CLAIM: u16 = 7777;

struct Names;

impl Handler for Names {
    fn wants(&self, _: &Node, event: &Event) -> bool {
        event.kind() == CLAIM
    }

    fn handle<'a>(
        &'a self,
        _: &'a Node,
        turn: &'a mut Turn<'_>,
        events: &'a [Incoming],
    ) -> BoxFuture<'a, Result<Vec<Handled>, HandlerError>> {
        Box::pin(async move {
            let event = &events[0].event;
            let name = format!("name.{}", event.content());
            if name.len() > 64 || name.contains('\0') || turn.state(&name).await?.is_some() {
                return Ok(vec![Handled::Refused(
                    "blocked: this name is not available".into(),
                )]);
            }
            // The event, the name's owner and the job commit together.
            let outcome = turn.insert(Event::clone(event)).await?;
            if outcome == esker_events::Outcome::Stored {
                turn.save_state(&name, Some(event.pubkey().0.into())).await?;
                turn.effects().enqueue("welcome", event.json().to_vec()).await?;
            }
            Ok(vec![Handled::Inserted(outcome)])
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), HandlerError> {
    let (events, coordination) = esker_events::open_with_coordination("memory:").await?;
    let config = Config {
        coordination: Some(coordination),
        ..Config::default()
    };
    let server = Server::builder()
        .config(config)
        .handler(Names)
        .build(Arc::clone(events.store()))?;
    println!("listening on {}", server.local_url());
    server.run(std::future::pending()).await;
    Ok(())
}
