//! What a command may do, for code that passes it on or must decide whether to repeat it.

use bytes::Bytes;

use super::{Command, KeyCommand, KeyspaceCommand, Script, SortedSetCommand};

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
