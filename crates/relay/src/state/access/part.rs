//! The recorded access as a part of the relay's state: its health check, and what a copy, a merge and a restore do with it.
//!
//! None of those operations may give an event more readers than it had (RELAY-231).

use esker_db_api::BoxFuture;
use esker_nostr::{Event, EventFields as _};

use super::{
    AccessRule, AccessWarning, RecordedAccess,
    limits::{
        INHERITED, INHERITED_REMEDY, ROOMS_OFF, ROOMS_REMEDY, add_limits, has_rooms_off, inherit_access,
    },
    record::{BLOBS, RecordDamage},
};
use crate::{
    finding::{Finding, Level},
    node::{Copier, Item, Node, Part, PartFuture, Problem, Restore, Transfer},
    settings::{AccessLimit, Settings},
};

const DAMAGED_COPY: &str = "one of the two copies of the record of who may read is damaged";
const LOST: &str = "the record of who may read is lost, so only allowed authors may read, and only the configuration can tell the private kinds, the readable kinds, the read plugin and whether there are rooms";

pub(crate) struct AccessState;

impl Part for AccessState {
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(name) if BLOBS.contains(&name))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(Self))
    }

    fn load<'n>(&'n self, node: &'n Node) -> BoxFuture<'n, Result<(), crate::error::Error>> {
        Box::pin(async { Ok(inherit_access(node).await?) })
    }

    fn check<'n>(&'n self, node: &'n Node, repair: bool) -> PartFuture<'n, Vec<Problem>> {
        Box::pin(async move {
            let (record, Some(damage)) = RecordedAccess::read_checked(node).await? else {
                return Ok(Vec::new());
            };

            if repair {
                record.save(node).await?;
            }
            Ok(vec![Problem {
                text: match damage {
                    RecordDamage::OneCopy => DAMAGED_COPY.into(),
                    RecordDamage::Lost => format!("{LOST}; {INHERITED_REMEDY}"),
                },
                is_repaired: repair,
                is_derived: damage == RecordDamage::OneCopy,
            }])
        })
    }

    fn carry_over<'n>(&'n self, Restore { previous, node, .. }: &'n Restore) -> PartFuture<'n> {
        let limits = previous.settings().read_limits();
        Box::pin(async move { Ok(add_limits(node, limits).await?) })
    }

    fn exposes(&self, source: &Node, node: &Node, event: &Event) -> bool {
        let limits = source.settings().portable_limits_on(event.kind());
        node.settings().first_lacking(event.kind(), limits).is_some()
    }

    fn findings<'n>(&'n self, node: &'n Node) -> PartFuture<'n, Vec<Finding>> {
        Box::pin(async move {
            let settings = node.snapshot();
            let inherited = match (settings.inherits_readers(), has_rooms_off(&settings)) {
                (true, true) => Some(AccessWarning {
                    found: format!("{INHERITED}; {ROOMS_OFF}"),
                    remedy: format!("{INHERITED_REMEDY}; {ROOMS_REMEDY}"),
                }),
                (true, false) => Some(AccessWarning {
                    found: INHERITED.into(),
                    remedy: INHERITED_REMEDY.into(),
                }),
                (false, true) => Some(AccessWarning {
                    found: ROOMS_OFF.into(),
                    remedy: ROOMS_REMEDY.into(),
                }),
                (false, false) => None,
            };
            if let Some(AccessWarning { found, remedy }) = inherited {
                return Ok(vec![Level::Warning.of("access", found).remedy(remedy)]);
            }

            let recorded = RecordedAccess::read(node).await?;
            let Some(AccessWarning { found, remedy }) = AccessRule::warning(&recorded.missing_in(node))
            else {
                return Ok(Vec::new());
            };

            // Within one epoch, the operator has changed the rules on purpose.
            if recorded.epoch == Some(node.store.log().end().await?.epoch()) {
                return Ok(Vec::new());
            }
            Ok(vec![Level::Warning.of("access", found).remedy(remedy)])
        })
    }
}

impl Copier for AccessState {
    /// The limits precede the events. A destination that has recorded its own keeps those, and must have the source's too.
    fn before_events<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            let Transfer { source, target, .. } = transfer;
            copy_record(source, target).await?;

            for node in [source, target] {
                node.read_changes().await?;
                inherit_access(node).await?;
            }
            match lacking_limit(&source.snapshot(), &target.snapshot()) {
                Some(limit) => Err(format!(
                    "the destination was served without {}, so more people could read the events there; copy to a new store",
                    limit.setting()
                )
                .into()),
                None => Ok(()),
            }
        })
    }
}

/// Gives the target the source's record, unless the target has changed its own since the last copy.
async fn copy_record(source: &Node, target: &Node) -> Result<(), esker_events_api::Error> {
    let copied_blob = format!("{}access", Transfer::BLOBS);
    let mut of_source = RecordedAccess::read(source).await?;
    let limits = of_source.limits().union(source.settings().read_limits());
    if limits.exceeds_defaults() {
        of_source.limits = Some(limits);
    }

    let of_target = RecordedAccess::read(target).await?;
    let last_copied: RecordedAccess = target.blob(&copied_blob).await?.unwrap_or_default();
    // An interruption between the two writes leaves `of_target` equal to `of_source`.
    if of_source != last_copied && (of_target == last_copied || of_target == of_source) {
        of_source.save(target).await?;
        target.save_blob(&copied_blob, &of_source).await?;
    }
    Ok(())
}

/// Returns a limit that the source applies to some events, and the target does not.
fn lacking_limit(source: &Settings, target: &Settings) -> Option<AccessLimit> {
    // Any kind that neither list names behaves like the last.
    let kinds = [
        source.read_limits().private_kinds,
        target.rules.demands.read_kinds.to_vec(),
        vec![u16::MAX],
    ];
    let lacking = kinds
        .concat()
        .into_iter()
        .find_map(|kind| target.first_lacking(kind, source.portable_limits_on(kind)));
    let lacks_rooms = source.hides_unknown_rooms() && !target.hides_unknown_rooms();
    lacking.or(lacks_rooms.then_some(AccessLimit::Rooms))
}
