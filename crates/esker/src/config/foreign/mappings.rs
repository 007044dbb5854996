//! The types that say what another relay's settings mean to Esker. Each submodule has the [`ForeignRelay`] of one relay.
//!
//! A *setting* is a name in the other relay's file, and a *key* is one in Esker's. A *difference* is a message that tells
//! the user what `esker import-config` could not keep. An [`Entry`] is a setting with its value.

mod nostr_rs_relay;
mod strfry;

pub(super) use self::{nostr_rs_relay::NOSTR_RS_RELAY, strfry::STRFRY};
use super::Entry;

/// What the value of a setting becomes in Esker. A variant's first field is Esker's key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mapping {
    /// It is the value of this key.
    Key(&'static str),
    /// Its valid entries are the list in this key.
    List(&'static str),
    /// Like `List`. An empty list would restrict nothing in Esker, so a setting without a valid
    /// entry makes the assignment `if_empty` instead, which denies access.
    AllowList {
        key: &'static str,
        if_empty: KeyAssignment,
    },
    /// It is the limit in this key, after a conversion to the key's unit.
    Limit(&'static str, UnitConversion),
    /// Like `Limit`, but the other relay takes 0 as no limit. Esker then keeps its default, and lists a difference.
    OptionalLimit(&'static str, UnitConversion),
    /// The header in which a proxy names its client.
    ProxyHeader,
    /// An on/off setting. `None` leaves the key unchanged.
    Switch {
        key: &'static str,
        if_off: Option<&'static str>,
        if_on: Option<&'static str>,
    },
    /// A restriction on writers that Esker lacks. If it is on, only allowed authors may write.
    WriteRestriction,
    /// It sets no key. `ForeignRelay::remarks` may have a message about it.
    Remark,
    /// The address, the port or the contact's key, whose translation depends on other values.
    Dependent,
    /// It tunes something that Esker does not have, or does by itself.
    Unneeded,
}

/// The factor from a setting's unit to that of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct UnitConversion {
    thousandths: i64,
}

const SAME_UNIT: UnitConversion = UnitConversion { thousandths: 1_000 };
const SECONDS_TO_MS: UnitConversion = UnitConversion {
    thousandths: 1_000_000,
};
const MICROSECONDS_TO_MS: UnitConversion = UnitConversion { thousandths: 1 };
const PER_SECOND_TO_PER_MINUTE: UnitConversion = UnitConversion { thousandths: 60_000 };

impl UnitConversion {
    pub(super) fn apply(self, number: i64) -> i64 {
        number.saturating_mul(self.thousandths) / 1_000
    }
}

/// A value for one of Esker's keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyAssignment {
    pub(super) key: &'static str,
    pub(super) value: &'static str,
}

const fn set_key(key: &'static str, value: &'static str) -> KeyAssignment {
    KeyAssignment { key, value }
}

/// The value that the other relay uses if its file lacks the setting. It is translated as if it were in the file.
pub(super) struct SettingDefault {
    pub(super) setting: &'static str,
    pub(super) value: &'static str,
}

const fn setting_default(setting: &'static str, value: &'static str) -> SettingDefault {
    SettingDefault { setting, value }
}

/// A difference that is listed if the file lacks the setting.
pub(super) struct AbsenceRemark {
    pub(super) setting: &'static str,
    pub(super) difference: &'static str,
}

/// The settings of another relay.
pub(super) struct ForeignRelay {
    pub(super) name: &'static str,
    /// The mapping of each setting. A name that ends with a dot stands for a whole section. The first match applies.
    mappings: &'static [(&'static str, Mapping)],
    /// The relay's remaining settings and sections. They are listed so that its files can be told
    /// from those of an unknown relay.
    without_equivalent: &'static [&'static str],
    pub(super) address_setting: &'static str,
    pub(super) port_setting: &'static str,
    /// The setting with the operator's public key.
    pub(super) contact_setting: &'static str,
    pub(super) url_setting: &'static str,
    /// The defaults that differ from Esker's, and that clients notice.
    pub(super) defaults: &'static [SettingDefault],
    /// The keys that every translation sets, to match behaviour that this relay cannot configure.
    pub(super) fixed_keys: &'static [KeyAssignment],
    pub(super) differences_if_absent: &'static [AbsenceRemark],
    /// The differences to list for every file.
    pub(super) differences: &'static [&'static str],
    /// The sections whose settings have no effect unless their setting `enabled` is on.
    pub(super) sections_needing_enabled: &'static [&'static str],
    pub(super) remarks: &'static [SettingRemark],
}

/// A difference that is listed in addition to a setting's mapping.
pub(super) struct SettingRemark {
    setting: &'static str,
    when: When,
    /// It completes a sentence that begins with the setting.
    pub(super) difference: &'static str,
}

/// The values of a setting to which a remark applies.
#[derive(Clone, Copy)]
enum When {
    Always,
    On,
    Off,
}

impl SettingRemark {
    pub(super) fn applies_to(&self, entry: &Entry) -> bool {
        self.setting == entry.name
            && match self.when {
                When::Always => true,
                When::On => !entry.is_off(),
                When::Off => entry.is_off(),
            }
    }
}

impl ForeignRelay {
    pub(super) fn knows(&self, name: &str) -> bool {
        self.mapping_of(name).is_some() || self.without_equivalent.iter().any(|known| is_named(known, name))
    }

    /// The number of entries that have a mapping.
    pub(super) fn count_mapped(&self, entries: &[Entry]) -> usize {
        entries
            .iter()
            .filter(|entry| self.mapping_of(&entry.name).is_some())
            .count()
    }

    /// Returns the mapping of a setting, or `None` if it is unknown or has no equivalent.
    pub(super) fn mapping_of(&self, name: &str) -> Option<Mapping> {
        if let Some((_, mapping)) = self.mappings.iter().find(|(known, _)| is_named(known, name)) {
            return Some(*mapping);
        }
        let dependent = [self.address_setting, self.port_setting, self.contact_setting];
        dependent.contains(&name).then_some(Mapping::Dependent)
    }
}

/// Returns `true` if `name` is the setting `known`, or is in the section `known`.
fn is_named(known: &str, name: &str) -> bool {
    known == name || known.ends_with('.') && name.starts_with(known)
}
