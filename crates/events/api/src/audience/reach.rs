//! Where a reader's filter looks: in which halves of the indexes, and under which names in the rooms' half.

use std::sync::Arc;

use esker_nostr::{EventFields, Filter, PublicKey, SortedList, TagCondition};

use super::Half;

/// The pseudo tag name under which the tag index lists the events with an audience. Its values are the texts of `Name`.
/// No real tag can have this name.
pub const TAG: char = '\u{e001}';

/// The kind of the list with a room's name and flags.
const METADATA: u16 = 39000;
/// The kinds that concern one person in a room: a report, the addition or removal of a user, an invite, and the
/// requests to join and to leave. That person is the author, except for [`ABOUT_OTHERS`].
const ABOUT_PERSON: [u16; 6] = [1984, 9000, 9001, 9009, 9021, 9022];
/// The kinds that add or remove users. They concern the keys in their `p` tags, and not their author.
const ABOUT_OTHERS: [u16; 2] = [9000, 9001];

/// The events that one filter may find: the public ones, those of some rooms, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reach {
    /// True if the filter looks at the events without an audience.
    pub public: bool,
    /// The events with an audience at which the filter looks.
    pub rooms: Among,
}

/// A choice of the events that have an audience.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Among {
    /// None of them.
    Nothing,
    /// At least those that are indexed under one of these [names](Name). A store may find others too.
    Named(SortedList<Box<str>>),
    /// All of them.
    Everything,
}

/// A reach for each filter of a query. A filter without one reaches all events.
pub type Reaches = Arc<[Reach]>;

impl Reach {
    /// All events.
    pub const ALL: Self = Self::new(true, Among::Everything);
    /// The events without an audience.
    pub const PUBLIC: Self = Self::new(true, Among::Nothing);
    /// The events with an audience.
    pub const ROOMS: Self = Self::new(false, Among::Everything);

    /// Creates a reach from its two halves.
    pub const fn new(public: bool, rooms: Among) -> Self {
        Self { public, rooms }
    }

    /// The same reach for each of some filters.
    pub fn for_each(&self, filters: &[Filter]) -> Reaches {
        vec![self.clone(); filters.len()].into()
    }

    /// Returns the reach of the filter at this position in its query, or `ALL` if the list has none.
    pub fn at(reaches: &[Self], index: usize) -> Self {
        reaches.get(index).cloned().unwrap_or(Self::ALL)
    }

    /// Returns `true` if the reach includes any events of this half.
    pub fn has(&self, half: Half) -> bool {
        match half {
            Half::Rooms => self.rooms != Among::Nothing,
            _ => self.public,
        }
    }

    /// Returns the halves to scan. A store without audiences is scanned as one `Half::Whole`. `has_audiences` tells
    /// whether the store has any, and is called only if the result depends on it.
    pub fn halves<E>(&self, has_audiences: impl FnOnce() -> Result<bool, E>) -> Result<&'static [Half], E> {
        Ok(match (self.public, self.has(Half::Rooms)) {
            (true, true) if has_audiences()? => &[Half::Public, Half::Rooms],
            (true, true) => &[Half::Whole],
            (true, false) => &[Half::Public],
            (false, true) => &[Half::Rooms],
            (false, false) => &[],
        })
    }

    /// Returns a filter with which the query planner can scan the rooms' half by this reach's [names](Name), or `None`
    /// if the reach has no names for `half`.
    ///
    /// The result has the names as one more tag condition, and only the kinds that those names can have. Use it only to
    /// choose index scans, never to match events.
    pub fn narrowed(&self, filter: &Filter, half: Half) -> Option<Filter> {
        let (Half::Rooms, Among::Named(names)) = (half, &self.rooms) else {
            return None;
        };

        let mut filter = filter.clone();
        filter.tags.push(TagCondition {
            name: TAG,
            values: names.clone(),
        });

        // If every name implies certain kinds, the scan needs only those that the filter also asks for. `Name::Room`
        // allows any kind, which makes `of_names` `None`. If `kinds` ends up empty, the filter keeps its own kinds.
        let of_names: Option<Vec<_>> = names.iter().map(|name| Name::kinds_of(name)).collect();
        let mut kinds = of_names.unwrap_or_default().concat();
        kinds.retain(|kind| filter.kinds.as_ref().is_none_or(|asked| asked.contains(kind)));
        if !kinds.is_empty() {
            filter = filter.kinds(kinds);
        }
        Some(filter)
    }

    /// Returns `true` if an event is within this reach, so that a store must find it.
    pub fn contains(&self, event: &impl EventFields) -> bool {
        match (event.audience(), &self.rooms) {
            (None, _) => self.public,
            (Some(_), Among::Named(names)) => self::names(event).iter().any(|name| names.contains(name)),
            (Some(_), rooms) => *rooms == Among::Everything,
        }
    }
}

/// An index name: a value of `TAG`, under which the tag index lists some of the events with an audience. One event can
/// have several. Its text is part of the stored format.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Name<'r> {
    /// The events of a room.
    Room(&'r str),
    /// The metadata of all rooms.
    Metadata,
    /// The events of all rooms that concern a key's membership, and the reports that the key has written.
    Person(PublicKey),
}

impl Name<'_> {
    /// Returns `false` if no event of these kinds can be indexed under this name.
    pub fn may_have(self, kinds: Option<&[u16]>) -> bool {
        // `None` on either side stands for all kinds.
        let own = Self::kinds_of(&Box::from(self));
        own.zip(kinds)
            .is_none_or(|(own, kinds)| own.iter().any(|kind| kinds.contains(kind)))
    }

    /// Returns the kinds that the events under a stored name can have, or `None` if they can have any kind.
    fn kinds_of(name: &str) -> Option<&'static [u16]> {
        // The first character tells the variant: see the conversion to `Box<str>` below.
        match name.chars().next() {
            Some('*') => Some(&[METADATA]),
            Some('@') => Some(&ABOUT_PERSON),
            _ => None,
        }
    }
}

impl From<Name<'_>> for Box<str> {
    fn from(name: Name<'_>) -> Self {
        match name {
            Name::Room(room) => format!("#{room}").into(),
            Name::Metadata => "*".into(),
            Name::Person(key) => format!("@{key}").into(),
        }
    }
}

/// Returns the stored [names](Name) under which the index has an event. An event without an audience has
/// none.
pub fn names(event: &impl EventFields) -> Vec<Box<str>> {
    let Some(room) = event.audience() else {
        return Vec::new();
    };

    let mut names = vec![Name::Room(&room).into()];
    match event.kind() {
        METADATA => names.push(Name::Metadata.into()),
        kind if ABOUT_OTHERS.contains(&kind) => {
            // The closure returns `false` so that `any_tag` visits every tag.
            event.any_tag(&mut |name, value| {
                let key = PublicKey::from_hex(value).filter(|_| name == 'p');
                names.extend(key.map(|key| Name::Person(key).into()));
                false
            });
        }
        kind if ABOUT_PERSON.contains(&kind) => names.push(Name::Person(event.pubkey()).into()),
        _ => {}
    }
    names
}
