//! What a command may do, for code that passes it on or must decide whether to repeat it.

use std::slice;

use bytes::Bytes;

use super::{
    Command, Condition, ExpireIf, Expiry, KeyCommand, KeyspaceCommand, Script, SetExpiry,
    SortedSetCommand,
};

impl Command {
    /// The names that the command may change. The list may be too long, but for a script it has
    /// only the names in `KEYS`.
    #[must_use]
    pub fn changed_names(&self) -> Vec<&Bytes> {
        match self {
            Self::Key(_, command) if command.only_reads() => Vec::new(),
            Self::Connection(_) => Vec::new(),
            Self::Key(name, _) => vec![name],
            Self::Keyspace(command) => match command {
                KeyspaceCommand::Delete(names) => names.iter().collect(),
                KeyspaceCommand::Script(script) => script.keys.iter().collect(),
                KeyspaceCommand::Rename(name, target)
                | KeyspaceCommand::RenameIfAbsent(name, target) => vec![name, target],
                KeyspaceCommand::Get(_)
                | KeyspaceCommand::Exists(_)
                | KeyspaceCommand::Keys(_)
                | KeyspaceCommand::Scan(_)
                | KeyspaceCommand::Size
                | KeyspaceCommand::Clear
                | KeyspaceCommand::ScriptLoad(_)
                | KeyspaceCommand::ScriptExists(_)
                | KeyspaceCommand::ScriptFlush
                | KeyspaceCommand::Publish(..) => Vec::new(),
            },
        }
    }

    /// The names whose value the command returns or tests, whether or not it changes them too. A count
    /// of what a write has changed is no such value.
    #[must_use]
    pub fn read_names(&self) -> &[Bytes] {
        use KeyCommand::{GetAndDelete, GetAndExpire, GetAndSet, Set, SetIfAbsent};
        match self {
            Self::Key(name, command) if command.only_reads() => slice::from_ref(name),
            Self::Key(
                name,
                GetAndDelete
                | GetAndExpire(_)
                | GetAndSet(..)
                | SetIfAbsent(_)
                | Set(_, Condition::IfAbsent, _),
            ) => slice::from_ref(name),
            Self::Keyspace(KeyspaceCommand::Get(names) | KeyspaceCommand::Exists(names)) => names,
            Self::Key(..) | Self::Keyspace(_) | Self::Connection(_) => &[],
        }
    }

    /// True if the command removes keys, fields or members, and writes nothing else.
    #[must_use]
    pub const fn deletes(&self) -> bool {
        use KeyCommand::{Delete, GetAndDelete, HashRemove, SetRemove, SortedSet};
        use SortedSetCommand::{Remove, RemoveByScore};
        matches!(
            self,
            Self::Key(
                _,
                Delete
                    | GetAndDelete
                    | HashRemove(_)
                    | SetRemove(_)
                    | SortedSet(Remove(_) | RemoveByScore(_))
            ) | Self::Keyspace(KeyspaceCommand::Delete(_))
        )
    }

    /// True if the command adds to a number or a string, so that a second run would add again.
    #[must_use]
    pub fn adds(&self) -> bool {
        use KeyCommand::{AddDecimal, AddInteger, Append};
        // Spring Session appends nothing, to create a key.
        matches!(self, Self::Key(_, AddInteger(..) | AddDecimal(..)))
            || matches!(self, Self::Key(_, Append(value)) if !value.is_empty())
    }

    /// True if a second run could have another effect than to leave things as the first has.
    #[must_use]
    pub fn is_unrepeatable(&self) -> bool {
        self.adds()
            || self.script().is_some()
            || matches!(self, Self::Keyspace(KeyspaceCommand::Publish(..)))
    }

    /// The script of `EVAL` or `EVALSHA`.
    #[must_use]
    pub fn script(&self) -> Option<&Script> {
        match self {
            Self::Key(_, KeyCommand::Script(script))
            | Self::Keyspace(KeyspaceCommand::Script(script)) => Some(script),
            Self::Key(..) | Self::Keyspace(_) | Self::Connection(_) => None,
        }
    }

    /// True for `EVAL`, `EVALSHA` and `SCRIPT`.
    #[must_use]
    pub fn concerns_scripts(&self) -> bool {
        use KeyspaceCommand::{ScriptExists, ScriptFlush, ScriptLoad};
        self.script().is_some()
            || matches!(self, Self::Keyspace(ScriptLoad(_) | ScriptExists(_) | ScriptFlush))
    }
}

impl KeyCommand {
    /// The expiry that the command gives to an existing key which has none.
    #[must_use]
    pub const fn new_expiry(&self) -> Option<Expiry> {
        if let Self::Expire(expiry, ExpireIf { xx: false, gt: false, .. })
        | Self::GetAndExpire(SetExpiry::Replace(expiry))
        | Self::Set(_, Condition::Always | Condition::IfPresent, SetExpiry::Replace(expiry)) =
            self
        {
            return Some(*expiry);
        }
        None
    }

    /// True for `EXPIRE` and its relatives, unless the time has certainly passed.
    #[must_use]
    pub const fn only_extends_life(&self) -> bool {
        matches!(self, Self::Expire(Expiry::After(1..) | Expiry::At(1..), _))
    }

    const fn only_reads(&self) -> bool {
        use SortedSetCommand::{Count, Range, Score};
        matches!(
            self,
            Self::Get
                | Self::Length
                | Self::Exists
                | Self::Type
                | Self::TimeToLive(_)
                | Self::ExpireTime(_)
                | Self::HashGet(_)
                | Self::HashGetMany(_)
                | Self::HashGetAll
                | Self::HashFields
                | Self::HashValues
                | Self::HashLength
                | Self::HashContains(_)
                | Self::SetMembers
                | Self::SetContains(_)
                | Self::SetLength
                | Self::SortedSet(Score(_) | Count(_) | Range { .. })
        )
    }
}
