//! The sections of the configuration as structs, and the macro with which the files in `keys/` declare them.

pub(crate) use super::keys::{
    community::{Creators, Members, Rooms},
    events::Events,
    log::{Log, LogFormat},
    media::{LinkAccess, Media},
    network::{Outbound, Proxy},
    personal::Personal,
    policy::{Audience, Moderation, Policy},
    relay::Relay,
    sqlite::{Durability, Sqlite},
    store::{Backup, Postgres, Search},
    tables::{Direction, Group, Hook, Host, Mirror, Permission, Retention},
    tls::Tls,
};

/// Declares the keys of a section, and a struct with a field for each of them.
///
/// ```text
/// section! {
///     struct Policy(prefix = "policy.", rules: Rules) {
///         /// The help, which goes into the reference.
///         auth_wait_ms: u32 = integer(rules.auth_wait_ms.into(), (0, 60_000)).reloaded() => rules.auth_wait_ms;
///
///         /// An `Option` or a list names the function of `fields.rs` that reads it.
///         #[serde(deserialize_with = "fields::optional")]
///         plugin: Option<String> = text("", checks::any);
///     }
/// }
/// ```
///
/// - A key's name is the prefix and the field's name.
/// - After `=` comes a constructor of `keys/key.rs`, with the default and the accepted values.
/// - `.reloaded()` marks a key that SIGHUP applies without a restart.
/// - `rules: Rules` is optional. It names the options of a library, from which keys can take their defaults.
/// - `=> option` is optional too. It makes `apply_to` copy the key's value to that option.
macro_rules! section {
    (
        $(#[$attribute:meta])*
        struct $section:ident(prefix = $prefix:literal $(, $options:ident: $options_type:ty)?) {
            $(
                $(#[doc = $help:literal])+
                $(#[serde $serde:tt])?
                $field:ident: $type:ty = $constructor:ident($($argument:expr),+) $(.$modifier:ident())*
                    $(=> $option:expr)?;
            )+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct $section {
            $($(#[serde $serde])? pub(crate) $field: $type,)+
        }

        impl $section {
            /// The section's keys, in the order of the reference.
            pub(super) fn keys() -> Vec<super::Key> {
                $(let $options = <$options_type>::default();)?
                vec![$({
                    let name = concat!($prefix, stringify!($field));
                    // Each line of a doc comment begins with a space, which joins the lines.
                    let help = concat!($($help),+).trim_start();
                    $constructor(name, $($argument,)+ help) $(.$modifier())*
                }),+]
            }

            /// Copies the value of each key that is declared with `=>` to its option.
            #[allow(dead_code, clippy::unused_self, reason = "not every section has such a key")]
            pub(crate) fn apply_to(&self $(, $options: &mut $options_type)?) {
                $($($option = self.$field;)?)+
            }
        }
    };
}

pub(super) use section;
