//! One listening connection: its `LISTEN` commands, and the notifications that arrive on it.

use std::{collections::HashSet, future::poll_fn, sync::Arc};

use tokio::sync::{Notify, oneshot};
use tokio_postgres::{AsyncMessage, Client, Notification, types::Type};

use super::{Channels, ListenerTask, PROBE};
use crate::{Error, shared::Shared};

/// An open listening connection.
pub(super) struct ListeningSession {
    pub(super) client: Client,
    /// The Postgres names of the channels.
    listened_channels: HashSet<String>,
    /// Resolves at the end of the connection.
    pub(super) ended: oneshot::Receiver<()>,
    pub(super) probe_arrived: Arc<Notify>,
}

impl ListeningSession {
    pub(super) async fn open(task: &ListenerTask) -> Result<Self, Error> {
        // The driver has a time limit for the network, but not for the server's first answer.
        let (client, mut connection) = task
            .shared
            .connections
            .with_timeout(Box::pin(task.target.connect()))
            .await?;
        let probe_arrived = Arc::new(Notify::new());
        let (end, ended) = oneshot::channel::<()>();
        let router = NotificationRouter {
            probe_channel: task.probe_channel.clone(),
            probe_arrived: probe_arrived.clone(),
            channels: task.channels.clone(),
            shared: task.shared.clone(),
        };
        // This task drives the connection. Dropping `end` tells the session that the connection has ended.
        task.shared.runtime.spawn(async move {
            while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                if let AsyncMessage::Notification(notification) = message {
                    router.receive(&notification);
                }
            }
            drop(end);
        });

        Ok(Self {
            client,
            listened_channels: HashSet::new(),
            ended,
            probe_arrived,
        })
    }

    /// Runs `LISTEN` for those of the channels that this connection does not listen to yet.
    pub(super) async fn listen(&mut self, names: Vec<String>) -> Result<(), Error> {
        let fresh = names
            .into_iter()
            .filter(|name| !self.listened_channels.contains(name))
            .collect();
        self.listened_channels
            .extend(self.run_for_each("LISTEN", fresh).await?);
        Ok(())
    }

    pub(super) async fn unlisten(&mut self, names: Vec<String>) -> Result<(), Error> {
        for name in self.run_for_each("UNLISTEN", names).await? {
            self.listened_channels.remove(&name);
        }
        Ok(())
    }

    /// Waits for all notifications that were sent before this call. Notifications arrive in commit order, so
    /// it suffices to send a probe and wait for that.
    pub(super) async fn catch_up(&self, probe_channel: &String) -> Result<(), Error> {
        self.client
            .query_typed(PROBE, &[(probe_channel, Type::TEXT)])
            .await?;
        self.probe_arrived.notified().await;
        Ok(())
    }

    /// Takes one round trip, and returns the names.
    async fn run_for_each(&self, command: &str, names: Vec<String>) -> Result<Vec<String>, Error> {
        if !names.is_empty() {
            let quoted = |name: &String| format!("{command} \"{}\"", name.replace('"', "\"\""));
            let script: Vec<String> = names.iter().map(quoted).collect();
            self.client.batch_execute(&script.join(";")).await?;
        }
        Ok(names)
    }
}

/// Turns notifications into wakes.
struct NotificationRouter {
    probe_channel: String,
    probe_arrived: Arc<Notify>,
    channels: Arc<Channels>,
    shared: Arc<Shared>,
}

impl NotificationRouter {
    fn receive(&self, notification: &Notification) {
        if notification.channel() == self.probe_channel {
            self.probe_arrived.notify_one();
            return;
        }
        // This handle's own wakes reached its listeners before they were sent.
        if notification.payload() == self.shared.wakes.origin {
            return;
        }

        let channel = self.channels.lock().get(notification.channel()).cloned();
        if let Some(channel) = channel {
            self.shared.wakes.hub.wake(&channel);
        }
    }
}
