//! The parts of a configuration key, and a constructor for each kind of key.

/// One key of the configuration.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    /// The name, with the section and a dot before it if there is one.
    pub(crate) name: &'static str,
    /// The accepted values.
    pub(crate) kind: Kind,
    /// The value if nothing sets the key.
    pub(crate) default: Default,
    /// The meaning of the value, with its unit.
    pub(crate) doc: &'static str,
    /// True if a running relay takes over a new value on SIGHUP. In a repeated table, the table decides.
    pub(crate) is_reloaded: bool,
}

impl Key {
    const fn new(name: &'static str, kind: Kind, default: Default, doc: &'static str) -> Self {
        Self {
            name,
            kind,
            default,
            doc,
            is_reloaded: false,
        }
    }

    /// Marks a key that needs no restart: neither the store, nor open connections, nor the list of policies depend on it.
    pub(super) const fn reloaded(mut self) -> Self {
        self.is_reloaded = true;
        self
    }
}

/// Checks a text. The error says why it is refused.
type Check = fn(&str) -> Result<(), String>;

/// The values that a key accepts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    /// Text that passes a check.
    Text(Form, Check),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A whole number in this range, inclusive.
    Integer(i64, i64),
    /// `true` or `false`.
    Bool,
}

/// The TOML values that a file may have in place of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// None: it must be a text.
    Plain,
    /// An array of its entries, or one number.
    List,
    /// A table, for a text that is a JSON object.
    Table,
}

/// A default value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Default {
    /// For texts and choices. An empty text stands for no value.
    Text(&'static str),
    /// For whole numbers.
    Integer(i64),
    /// For `true` or `false`.
    Bool(bool),
}

/// A key whose value is a text that passes `check`.
pub(super) const fn text(name: &'static str, default: &'static str, check: Check, doc: &'static str) -> Key {
    Key::new(name, Kind::Text(Form::Plain, check), Default::Text(default), doc)
}

/// A key whose value is a list, which is kept as one text with separators.
pub(super) const fn list(name: &'static str, default: &'static str, check: Check, doc: &'static str) -> Key {
    Key::new(name, Kind::Text(Form::List, check), Default::Text(default), doc)
}

/// A key whose value is a TOML table, which is kept as JSON text.
pub(super) const fn table(name: &'static str, default: &'static str, check: Check, doc: &'static str) -> Key {
    Key::new(name, Kind::Text(Form::Table, check), Default::Text(default), doc)
}

pub(super) const fn choice(
    name: &'static str,
    default: &'static str,
    choices: &'static [&'static str],
    doc: &'static str,
) -> Key {
    Key::new(name, Kind::Choice(choices), Default::Text(default), doc)
}

pub(super) const fn integer(name: &'static str, default: i64, range: (i64, i64), doc: &'static str) -> Key {
    Key::new(
        name,
        Kind::Integer(range.0, range.1),
        Default::Integer(default),
        doc,
    )
}

pub(super) const fn bool(name: &'static str, default: bool, doc: &'static str) -> Key {
    Key::new(name, Kind::Bool, Default::Bool(default), doc)
}
