//! Why a request is not a valid command, in the words of Redis where it has some.

use super::{NAME_BYTES_MAX, SCRIPT_BYTES_MAX};

/// `Display` gives the text of the reply. Clients match its beginning.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The name in lower case, shortened and without special characters.
    #[error("ERR unknown command '{0}'; this port has only the commands of session stores")]
    UnknownCommand(String),
    /// The command, and the subcommand in the form of [`UnknownCommand`](Self::UnknownCommand).
    #[error("ERR unknown subcommand '{1}' of '{0}'")]
    UnknownSubcommand(&'static str, String),
    /// The text of a script exceeds [`SCRIPT_BYTES_MAX`].
    #[error("ERR a script is longer than {SCRIPT_BYTES_MAX} bytes")]
    ScriptTooLong,
    /// The number of keys of a script does not fit its arguments.
    #[error("ERR Number of keys can't be negative or greater than number of args")]
    KeyCount,
    /// The command has too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    /// A field lacks its value. Redis notices this only when it runs the command.
    #[error("ERR wrong number of arguments for '{0}' command")]
    MissingValue(String),
    /// An option is unknown, incomplete, or contradicts another.
    #[error("ERR syntax error")]
    Syntax,
    /// An option of Redis that the port lacks.
    #[error("ERR Unsupported option: this port has no {0}")]
    Unsupported(&'static str),
    /// `CLIENT MAINT_NOTIFICATIONS`. Clients offer it at each connection, and expect a refusal.
    #[error("ERR Unsupported option: this port has no maintenance notifications")]
    MaintenanceNotifications,
    /// An argument must be a number of 64 bits.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// A score is no number.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// A time is too large, or not positive in a command that writes a value.
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(String),
    /// The cursor of `SCAN` is not a number.
    #[error("ERR invalid cursor")]
    Cursor,
    /// `SELECT` names a database that does not exist.
    #[error("ERR DB index is out of range")]
    Database,
    /// `HELLO` names another version than 2 or 3.
    #[error("NOPROTO unsupported protocol version")]
    ProtocolVersion,
    /// A name or pattern exceeds [`NAME_BYTES_MAX`].
    #[error("ERR a name or pattern is longer than {NAME_BYTES_MAX} bytes")]
    NameTooLong,
}

impl CommandError {
    /// True if Redis notices the error while it queues the command, so that `EXEC` runs nothing.
    /// Other errors become an element of the reply of `EXEC`.
    #[must_use]
    pub fn aborts_transaction(&self) -> bool {
        matches!(self, Self::UnknownCommand(_) | Self::UnknownSubcommand(..) | Self::Arity(_))
    }

    /// The name of the command, if the client needs something that only Redis has.
    #[must_use]
    pub fn missing_command(&self) -> Option<&str> {
        match self {
            Self::UnknownCommand(name) => Some(name),
            Self::UnknownSubcommand(command, _) => Some(command),
            Self::Arity(_)
            | Self::MissingValue(_)
            | Self::ScriptTooLong
            | Self::KeyCount
            | Self::Syntax
            | Self::Unsupported(_)
            | Self::MaintenanceNotifications
            | Self::NotAnInteger
            | Self::NotAFloat
            | Self::ExpireTime(_)
            | Self::Cursor
            | Self::Database
            | Self::ProtocolVersion
            | Self::NameTooLong => None,
        }
    }
}
