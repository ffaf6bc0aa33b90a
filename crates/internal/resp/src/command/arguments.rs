//! Takes the arguments of a request one by one.

use std::vec;

use bytes::Bytes;

use super::{CommandError, NAME_BYTES_MAX};
use crate::{Request, parse_integer};

/// Longer than every command, subcommand and option of Redis.
const WORD_BYTES_MAX: usize = 32;

pub(super) struct Arguments {
    command: Word,
    rest: vec::IntoIter<Bytes>,
}

impl Arguments {
    pub(super) fn new(request: Request) -> Self {
        let mut rest = request.arguments.into_iter();
        Self { command: Word::new(&rest.next().unwrap_or_default()), rest }
    }

    /// The name of the command, in lower case.
    pub(super) fn command(&self) -> &[u8] {
        self.command.as_bytes()
    }

    /// The name of the command, for an error.
    pub(super) fn command_name(&self) -> String {
        self.command.printable()
    }

    pub(super) fn unknown_command(&self) -> CommandError {
        CommandError::UnknownCommand(self.command_name())
    }

    pub(super) fn len(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn optional(&mut self) -> Option<Bytes> {
        self.rest.next()
    }

    pub(super) fn required(&mut self) -> Result<Bytes, CommandError> {
        self.optional().ok_or_else(|| self.wrong_number())
    }

    /// Takes all remaining arguments, which must be exactly `N`.
    pub(super) fn exactly<const N: usize>(&mut self) -> Result<[Bytes; N], CommandError> {
        if self.len() != N {
            return Err(self.wrong_number());
        }
        Ok(std::array::from_fn(|_| self.optional().unwrap_or_default()))
    }

    /// The name of a key or channel, or a pattern.
    pub(super) fn name(&mut self) -> Result<Bytes, CommandError> {
        name(self.required()?)
    }

    /// All remaining arguments, at least one.
    pub(super) fn values(&mut self) -> Result<Vec<Bytes>, CommandError> {
        if self.len() == 0 {
            return Err(self.wrong_number());
        }
        Ok(self.rest.by_ref().collect())
    }

    /// All remaining arguments as names, at least one.
    pub(super) fn names(&mut self) -> Result<Vec<Bytes>, CommandError> {
        self.values()?.into_iter().map(name).collect()
    }

    /// All remaining arguments as names, or none.
    pub(super) fn optional_names(&mut self) -> Result<Vec<Bytes>, CommandError> {
        self.rest.by_ref().map(name).collect()
    }

    /// All remaining arguments as fields with values, at least one.
    pub(super) fn pairs(&mut self) -> Result<Vec<(Bytes, Bytes)>, CommandError> {
        if self.len() < 2 {
            return Err(self.wrong_number());
        }
        if self.len() % 2 == 1 {
            return Err(CommandError::MissingValue(self.command_name()));
        }
        Ok(std::iter::from_fn(|| self.optional().zip(self.optional())).collect())
    }

    pub(super) fn subcommand(&mut self) -> Result<Word, CommandError> {
        Ok(Word::new(&self.required()?))
    }

    pub(super) fn option(&mut self) -> Option<Word> {
        self.optional().map(|option| Word::new(&option))
    }

    pub(super) fn option_value(&mut self) -> Result<Bytes, CommandError> {
        self.optional().ok_or(CommandError::Syntax)
    }

    /// Takes `SYNC` or `ASYNC`, which make no difference here, as the last argument.
    pub(super) fn skip_flush_option(&mut self) -> Result<(), CommandError> {
        let is_known = self.option().is_none_or(|it| matches!(it.as_bytes(), b"sync" | b"async"));
        if is_known && self.len() == 0 { Ok(()) } else { Err(CommandError::Syntax) }
    }

    /// Fails if arguments are left.
    pub(super) fn finish(&self) -> Result<(), CommandError> {
        if self.len() == 0 { Ok(()) } else { Err(self.wrong_number()) }
    }

    fn wrong_number(&self) -> CommandError {
        CommandError::Arity(self.command_name())
    }
}

pub(super) fn name(argument: Bytes) -> Result<Bytes, CommandError> {
    if argument.len() <= NAME_BYTES_MAX { Ok(argument) } else { Err(CommandError::NameTooLong) }
}

pub(super) fn integer(argument: &[u8]) -> Result<i64, CommandError> {
    parse_integer(argument).ok_or(CommandError::NotAnInteger)
}

/// The beginning of a command or option, in lower case.
pub(super) struct Word {
    letters: [u8; WORD_BYTES_MAX],
    length: usize,
}

impl Word {
    fn new(text: &[u8]) -> Self {
        let mut letters = [0; WORD_BYTES_MAX];
        for (letter, byte) in letters.iter_mut().zip(text) {
            *letter = byte.to_ascii_lowercase();
        }
        Self { letters, length: text.len().min(WORD_BYTES_MAX) }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.letters[..self.length]
    }

    /// Safe in a reply, a terminal and the label of a metric.
    pub(super) fn printable(&self) -> String {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        self.as_bytes().iter().map(|&byte| if is_plain(byte) { byte.into() } else { '?' }).collect()
    }
}
