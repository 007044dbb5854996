//! Fetches the history once, for `esker sync --history` (RELAY-252).
//!
//! Each stage needs the one before it: the lists name the relays, the networks decide about the mentions, and a
//! withdrawal is taken only for a stored event. Within a stage, all relays are asked at once.

use std::{collections::BTreeMap, sync::Arc};

use esker_events_api::Error;
use esker_external::Connector;
use futures_util::future::join_all;

use super::{
    plan::{Plan, Source},
    report::{HistoryReport, RelayReport, RelayState},
    source::Fetcher,
};
use crate::{mirrors::MirrorTasks, node::Node, policy::Policies};

/// The most times that a relay list may lead to further relays with a newer one.
const ROUNDS_MAX: usize = 5;

pub(crate) async fn fetch_history(
    node: &Arc<Node>,
    policies: &Arc<Policies>,
    connector: &Connector,
) -> Result<HistoryReport, Error> {
    let fetcher = Fetcher::new(MirrorTasks::new(node, policies, connector));
    let (plan, unreachable) = find_sources(&fetcher).await?;
    let sources: Vec<_> = plan
        .sources
        .values()
        .filter(|source| !unreachable.contains_key(&source.url))
        .collect();

    node.resolve_networks().await?;
    let settings = node.snapshot();
    let follows = settings.follows();
    let lists = join_all(
        sources
            .iter()
            .map(|source| fetcher.follow_lists(source, &follows, None)),
    )
    .await;
    if !follows.is_empty() && lists.iter().any(Result::is_ok) {
        let known = settings
            .networks
            .iter()
            .filter(|(_, network)| !network.follows.is_empty());
        let known: Vec<_> = known.map(|(owner, _)| *owner).collect();
        node.publish_follow_lists(&known).await?;
    }

    let events = join_all(
        sources
            .iter()
            .map(|source| fetcher.events(source, source.filters())),
    )
    .await;
    let withdrawals = join_all(sources.iter().map(|source| fetcher.withdrawals(source))).await;

    let mut relays = Vec::new();
    for (index, (mirror, report)) in events.into_iter().enumerate() {
        let lists = lists[index].clone().unwrap_or_else(Some);
        let report = mirror.complete(report, node, sources[index]);
        relays.push(
            report
                .lacking(lists.as_deref())
                .lacking(withdrawals[index].as_deref()),
        );
    }
    relays.extend(
        plan.sources
            .values()
            .filter_map(|source| unreachable.get(&source.url).cloned()),
    );

    let mut report = plan.report;
    if Plan::read(node).await?.sources != plan.sources {
        report
            .gaps
            .push("a relay list has changed meanwhile; run the command again".to_owned());
    }
    report.relays.splice(..0, relays);
    Ok(report)
}

/// Fetches the owners' lists until they name no further relay. Also returns the relays that were not reached.
async fn find_sources(fetcher: &Fetcher) -> Result<(Plan, BTreeMap<String, RelayReport>), Error> {
    let mut asked = Vec::new();
    let mut unreachable = BTreeMap::new();
    let mut plan = Plan::read(&fetcher.tasks.node).await?;
    for _ in 0..ROUNDS_MAX {
        let request = |source: &Source| (source.url.clone(), source.lists());
        let is_new =
            |source: &&Source| !asked.contains(&request(source)) && !unreachable.contains_key(&source.url);
        let new: Vec<_> = plan.sources.values().filter(is_new).collect();
        if new.is_empty() {
            break;
        }

        let answers = join_all(
            new.iter()
                .map(|source| fetcher.events(source, vec![source.lists()])),
        )
        .await;
        for (source, (_, report)) in new.into_iter().zip(answers) {
            asked.push(request(source));
            if report.state == RelayState::Unreachable {
                unreachable.insert(source.url.clone(), report);
            }
        }
        plan = Plan::read(&fetcher.tasks.node).await?;
    }
    Ok((plan, unreachable))
}
